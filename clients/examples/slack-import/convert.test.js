// Tests of the conversion that need no cluster. The TypeScript SDK's cluster tests run this file,
// and also import the sample export into a cluster.

import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { zipSync } from 'fflate'
import { listFiles } from './src/files.js'
import { parseMapping } from './src/mapping.js'
import { Report } from './src/report.js'
import { SlackExport } from './src/slack-export.js'
import { convertWorkspace } from './src/workspace.js'

const USERS = [
  { id: 'U1', name: 'Ann' },
  { id: 'U2', name: 'Ben', profile: { email: 'Ben@example.com' } },
  { id: 'U3', name: 'Cy', deleted: true },
]
const GENERAL = { id: 'C1', name: 'general', creator: 'U1', members: ['U1', 'U2'] }
const DAY = 'general/2024-03-01.json'
const ids = (length) => Array.from({ length }, (_, at) => `U${at + 1}`)
const day = (...messages) =>
  messages.map((it, at) => ({ user: 'U1', ts: `${at + 10}`, text: 'hi', ...it }))
const section = (...elements) => ({ type: 'rich_text_section', elements })
const span = (text, style) => ({ type: 'text', text, style })

/** Returns the lines by their type, and the report. */
async function convertFiles(files, map = {}, uploader) {
  const report = new Report()
  const lines = { user: [], group: [], members: [], message: [] }
  const input = { source: new SlackExport(files), mapping: parseMapping(map), uploader, report }
  for await (const line of convertWorkspace(input)) lines[line.type].push(line)
  return { ...lines, report: report.toString() }
}

function convert(contents, map, uploader) {
  const entries = Object.entries({ 'users.json': USERS, 'channels.json': [GENERAL], ...contents })
  const files = entries.map(([path, json]) => ({
    path,
    open: () => Readable.from(JSON.stringify(json)),
  }))
  return convertFiles(files, map, uploader)
}

const TEXTS = {
  entities: [{ text: '1 &lt; 2 &amp;lt; <#C1> <!here>' }, '1 < 2 &lt; #general @here'],
  emoji: [
    { text: ':tada::+1::skin-tone-3: :ours: 1:100:2 `:tada:`' },
    '🎉👍🏼 :ours: 1:100:2 `:tada:`',
  ],
  styles: [{ text: '*a* ~b~ 2*3*4 ```ls\n*c*```' }, '**a** ~~b~~ 2*3*4 \n```\nls\n*c*\n```'],
  mentions: [{ text: '<@U1>/<@U2>s `<@U1>`' }, '@U1 / @U2 s `@Ann`'],
  'a link with a token': [{ text: '<https://a.b/?t=xoxe-1-f&amp;c=1|d>' }, '[d](https://a.b/?c=1)'],
  'a notice': [{ subtype: 'channel_topic', text: '<@U1> set: x', topic: 'x' }, '@Ann set: x'],
  'an unknown subtype': [{ subtype: 'huddle_thread', text: '' }, '[huddle_thread]'],
  'a file comment': [{ user: undefined, comment: { user: 'U2', comment: 'Nice' } }, 'hi\nNice'],
  'a bot under another name': [{ bot_id: 'B1', username: 'Dee' }, 'Dee: hi'],
  'an attachment': [
    {
      attachments: [
        {
          pretext: 'P',
          title: 'T',
          fallback: 'T',
          fields: [{ title: 'N', value: 0 }],
          footer: 'F',
        },
      ],
    },
    'hi\nP\n> T\n> N: 0\n> F',
  ],
  'an unknown block': [{ blocks: [{ type: 'new', body: [{ text: 'words' }] }] }, 'hi\nwords'],
  'rich text, once': [
    {
      text: '*To* <!subteam^S1|@ops>\n1. go',
      blocks: [
        section(span('To ', { bold: true }), { type: 'usergroup', usergroup_id: 'S1' }),
        { type: 'rich_text_list', style: 'ordered', elements: [section(span('go'))] },
      ],
    },
    '**To** @ops\n1. go',
  ],
}
for (const [name, [fields, expected]] of Object.entries(TEXTS)) {
  test(`renders ${name}`, async () => {
    const { message } = await convert({ [DAY]: day(fields) })
    assert.equal(message[0].messageText, expected)
  })
}

test('a large channel keeps all members, and they can post', async () => {
  const { group, members } = await convert({
    'channels.json': [{ ...GENERAL, members: ids(2_025) }],
  })
  assert.deepEqual([group[0].kind, group[0].posting, members.length], ['channel', 'members', 2])
  assert.deepEqual([...group[0].members, ...members.flatMap(({ add }) => add)], ids(2_025))
})

test('an active member owns a channel, and no outsider gets a private one', async () => {
  const { user, group } = await convert({
    'channels.json': [
      { id: 'C1', creator: 'U3', members: ['U3', 'U2'] },
      { id: 'C2', creator: 'U3' },
    ],
    'groups.json': [{ id: 'G1', creator: 'U1', members: [] }],
  })
  assert.deepEqual(
    group.map(({ members }) => members),
    [['U2', 'U3'], ['U1'], ['slack-unknown']],
  )
  assert.deepEqual(
    user.filter(({ state }) => state).map(({ userId }) => userId),
    ['U3', 'slack-unknown'],
  )
})

test('a folder with another name is imported, or is an error', async () => {
  const contents = (folder) => ({
    'channels.json': [{ ...GENERAL, name: 'が' }],
    [`${folder}/2024-03-01.json`]: day({}),
  })
  for (const folder of ['πüî', 'が'.normalize('NFD'), 'C1', 'mapped'])
    assert.equal((await convert(contents(folder), { folders: { mapped: 'C1' } })).message.length, 1)
  await assert.rejects(convert(contents('???')), /folders \["\?\?\?"\]/)
  const namesake = { ...GENERAL, id: 'G1' }
  await assert.rejects(convert({ 'groups.json': [namesake], [DAY]: day({}) }), /cannot tell/)
})

test('a zip file is read, also with a folder around the export', async (t) => {
  const directory = await mkdtemp(join(tmpdir(), 'slack-import-'))
  t.after(() => rm(directory, { recursive: true }))
  const bytes = (json) => Buffer.from(JSON.stringify(json))
  const zip = zipSync({
    'x/users.json': bytes(USERS),
    'x/channels.json': bytes([{ ...GENERAL, name: '雑談' }]),
    'x/雑談/2024-03-01.json': bytes(day({})),
  })
  await writeFile(join(directory, 'x.zip'), zip)
  assert.equal((await convertFiles(await listFiles(join(directory, 'x.zip')))).message.length, 1)
})

test('messages are sorted across files, and each is kept or counted', async () => {
  const { message, report } = await convert({
    [DAY]: day({ ts: '30' }, { ts: '20' }, { ts: 'never' }, { subtype: 'message_changed' }),
    'general/2024-03-02.json': day({ ts: '9' }, { ts: '20' }, { ts: '30', text: 'other' }),
  })
  assert.deepEqual(
    message.map(({ messageId }) => messageId),
    ['9', '20', '30', '30-2'],
  )
  assert.match(report, / 4 messages\n.*Not kept:.* 1 messages whose.* 1 records.* 1 second/s)
})

test('replies stay one thread if their root is older than the export, or deleted', async () => {
  const old = { thread_ts: '1', parent_user_id: 'U2' }
  const orphan = { thread_ts: '12' }
  const { message } = await convert({
    [DAY]: day(old, old, { subtype: 'tombstone' }, orphan, orphan),
  })
  assert.deepEqual(
    message.map(
      ({ senderId, messageId, threadId = '-' }) => `${senderId} ${messageId} ${threadId}`,
    ),
    ['U2 1 -', 'U1 10 1', 'U1 11 1', 'U1 13 -', 'U1 14 13'],
  )
})

test('what exceeds a limit is split, and nothing is lost', async () => {
  const text = '語'.repeat(24_000)
  const files = ids(70).map((id) => ({ id: `F${id}`, url_private: `https://a.b/${id}` }))
  const { message } = await convert({ [DAY]: day({ text, files }) })
  assert.ok(message.every(({ messageText }) => Buffer.byteLength(messageText) <= 65_536))
  assert.ok(
    message
      .map(({ messageText }) => messageText)
      .join('')
      .startsWith(text),
  )
  assert.deepEqual(
    message.map(({ attachmentURI }) => attachmentURI.length),
    [32, 32, 6],
  )

  const everybody = ids(65)
    .map((id) => `<@${id}>`)
    .join(' ')
  const others = await convert({
    [DAY]: day({ text: everybody }, { text: `\ud800a${'\u0301'.repeat(32)}` }),
  })
  assert.equal(others.message[0].mentions.length, 64)
  assert.match(others.message[1].messageText, /^\ufffda\p{M}+\u200b/u)
})

test("a user's reactions are joined, and those that do not arrive are counted", async () => {
  const reactions = [
    { name: 'tada', users: ids(257), count: 260 },
    { name: 'ours', users: ['U1'] },
  ]
  const { message, report } = await convert({ [DAY]: day({ reactions }) })
  assert.deepEqual(message[0].reactions[0], { userId: 'U1', reaction: '🎉:ours:' })
  assert.match(report, / 257 reactions\n.* 1 reactions beyond.* 3 reactions whose/s)
})

test('a file is attached, linked without the token, or counted', async () => {
  const files = [
    { id: 'F1', name: 'a' },
    { id: 'F2', name: 'b', url_private: 'https://a.b/b?t=xoxe-1-f' },
    { id: 'F3', mode: 'hidden_by_limit' },
  ]
  const upload = ({ id }) => (id === 'F1' ? { uri: '/asset/1' } : { refusal: 'too_large' })
  const contents = { [DAY]: day({ files }), '__uploads/F1/a': '', 'general/attachments/F2-b': '' }
  const { message, report } = await convert(contents, {}, { upload })
  assert.deepEqual(message[0].attachmentURI, ['/asset/1', 'https://a.b/b'])
  assert.equal(message[0].messageText, 'hi\n[File: not exported]')
  assert.match(report, / 1 files\n.* 1 files: linked.*too_large.*Not kept:\n +1 files/s)
})

test('the text names a linked file only if its link does not', async () => {
  for (const [name, path, expected] of [
    ['plan.txt', 'plan.txt?t=xoxe-1-f', ''],
    ['é 1.txt', '%C3%A9%201.txt', ''],
    ['My plan.txt', 'my_plan.txt', '[File: My plan.txt]'],
    ['plan', 'plan/edit', '[File: plan]'],
    ['plan', '%E9', '[File: plan]'],
  ]) {
    const files = [{ id: 'F1', name, title: name, url_private: `https://a.b/${path}` }]
    const { message } = await convert({ [DAY]: day({ text: '', files }) })
    assert.deepEqual([message[0].messageText, message[0].attachmentURI.length], [expected, 1])
  }
})

test("direct messages keep an app's words, and a group of them is named after its members", async () => {
  const { group, message, report } = await convert({
    'mpims.json': [{ id: 'G1', name: 'mpdm-ann--ben--cy-1', members: ids(3) }],
    'dms.json': [{ id: 'D1', members: ids(2) }],
    'D1/2024-03-01.json': day(
      { user: 'USLACKBOT' },
      { user: 'USLACKBOT', reactions: [{ name: 'x', users: ['U3'] }] },
      { user: 'USLACKBOT', files: [{ id: 'F1', name: 'a', url_private: 'https://a.b/a' }] },
    ),
  })
  const [{ messageText, system }] = message
  assert.deepEqual([group[1].name, messageText, system], ['Ann, Ben, Cy', 'Slackbot: hi', true])
  assert.equal(message[1].reactions, undefined)
  assert.match(report, /1 reactions of third parties/)
  // The message with a file is not converted to a system message, because a system message would
  // hide the file.
  assert.deepEqual([message[2].system, message[2].attachmentURI], [undefined, ['https://a.b/a']])
})

test('accounts that are mapped to one user share a direct conversation in order of time', async () => {
  const contents = {
    'dms.json': [
      { id: 'D1', members: ['U1', 'U2'] },
      { id: 'D2', members: ['U2', 'U3'] },
    ],
    'D1/2024-03-01.json': day({ ts: '10' }, { ts: '30' }),
    'D2/2024-03-01.json': day({ ts: '20', user: 'U3' }),
  }
  const { message } = await convert(contents, { users: { U1: 'ann', U3: 'ann' } })
  assert.deepEqual(
    message.map(({ messageId }) => messageId),
    ['10', '20', '30'],
  )
})

test('a file never gets the bytes of another whose name has its id', () => {
  const paths = ['FILES/F1-a.pdf', '__uploads/F2/F1-a.pdf', 'x/F3-F1.pdf', 'F4']
  const source = new SlackExport(
    [{ path: 'users.json' }],
    paths.map((path) => ({ path })),
  )
  assert.deepEqual(
    ['F1', 'F2', 'F3', 'F4'].map((id) => source.content(id).path),
    paths,
  )
})

test('the files of a quoted message are counted', async () => {
  const files = [{ id: 'F1', name: 'a', url_private: 'https://a.b/a' }]
  const { report } = await convert({ [DAY]: day({ attachments: [{ files }] }) })
  assert.match(report, /1 files of quoted messages: linked/)
})

test('the map replaces ids everywhere, leaves channels out, and is checked', async () => {
  const contents = { [DAY]: day({ text: '<@U2>', reactions: [{ name: 'x', users: ['U2'] }] }) }
  const users = { U1: 'auth0|1', 'ben@example.com': 'ben' }
  assert.doesNotMatch(
    JSON.stringify(await convert(contents, { users, channels: { general: 'g' } })),
    /U1|U2|C1/,
  )
  const { group, message, report } = await convert(contents, { channels: { C1: null } })
  assert.deepEqual([group, message], [[], []])
  assert.match(report, /1 messages that --map leaves out/)
  await assert.rejects(convert(contents, { channels: { genral: null } }), /no channel genral/)
})

test('a failure also fails the import that reads the output', () => {
  const { status, stdout } = spawnSync(process.execPath, ['convert.js', 'README.md'])
  assert.deepEqual([status, JSON.parse(stdout).type], [1, 'conversion failed'])
})
