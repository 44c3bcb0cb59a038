// The built package in plain Node.js, against a real node.

import assert from 'node:assert/strict'
import { generateKeyPairSync, sign } from 'node:crypto'
import { createReadStream } from 'node:fs'
import { cp, mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { after, before, describe, test } from 'node:test'
import {
  can,
  createClient,
  direct,
  group,
  isByBackend,
  memoryStorage,
  SynodError,
} from '@synod/sdk'
import { createServerClient } from '@synod/sdk/server'
import { bundle, startApp } from './phone.mjs'
import { PORT_BASE, REPOSITORY, run, startNode, TIMEOUT_MS, until } from './support.mjs'

const EVENTS = [
  'message',
  'sent',
  'updated',
  'deleted',
  'reaction',
  'partial',
  'typing',
  'presence',
  'receipt',
  'conversation',
  'connection',
  'session',
  'error',
]
const issuer = generateKeyPairSync('ed25519')
const clients = []
let directory
let node
let synod

function jwt(claims, seconds) {
  const now = Math.floor(Date.now() / 1_000)
  const parts = [
    { alg: 'EdDSA', typ: 'JWT' },
    { iss: 'https://id.example.com', aud: 'synod', iat: now, exp: now + seconds, ...claims },
  ]
  const signed = parts
    .map((part) => Buffer.from(JSON.stringify(part)).toString('base64url'))
    .join('.')
  return `${signed}.${sign(null, Buffer.from(signed), issuer.privateKey).toString('base64url')}`
}

/**
 * Connects a user. `client.log` records the client's events, and `client.gets` waits for an event.
 */
async function connect(userId, options = {}) {
  if (!options.token) await synod.putUser(userId)
  const client = await createClient({
    url: node.url,
    ca: node.ca,
    userId,
    token: () => synod.createSession(userId),
    ...options,
  })
  clients.push(client)
  const log = Object.fromEntries(EVENTS.map((type) => [type, []]))
  for (const type of EVENTS) client.on(type, (event) => log[type].push(event))
  const gets = (type, matches = () => true) =>
    until(
      () => `${userId} gets ${type} ${matches}; so far ${JSON.stringify(log[type])}`,
      () => log[type].find(matches),
    )
  await until(`${userId} is online`, () => client.connection.getSnapshot().status === 'online')
  return Object.assign(client, { log, gets })
}

const bytesOf = async (blob) => Buffer.from(await blob.arrayBuffer())
const payloads = ({ messages }) => messages.flatMap(({ payload }) => payload)
const rowOf = async (client, peer) =>
  (await client.conversations.load()).conversations.find(
    ({ id }) => id === client.conversationId(peer),
  )

async function collect(iterable) {
  const all = []
  for await (const item of iterable) all.push(item)
  return all
}

// The suite has two timeouts. The one set here reports which test hangs. The longer one in
// package.json ends the process, which works even if a test is in an endless loop.
describe('the package in Node.js', { timeout: 4 * TIMEOUT_MS }, () => {
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'synod-sdk-'))
    await writeFile(
      join(directory, 'issuer.pem'),
      issuer.publicKey.export({ type: 'spki', format: 'pem' }),
    )
    node = await startNode(
      directory,
      PORT_BASE,
      '[[auth.issuers]]\nissuer = "https://id.example.com"\naudience = "synod"\nkeys = "../issuer.pem"\n',
    )
    // Nothing listens on the first address.
    synod = createServerClient({
      url: [`https://127.0.0.1:${PORT_BASE + 9}`, node.url],
      ca: node.ca,
      apiKey: node.apiKey,
    })
  })
  after(async () => {
    await Promise.all(clients.map((client) => client.close()))
    synod?.close()
    await node?.stop()
    await rm(directory, { recursive: true, force: true })
  })

  test('events say what changed, and timelines show it', async () => {
    const ann = await connect('auth0|ann')
    const ben = await connect(`b/${'e'.repeat(251)}%n`)
    const toAnn = direct(ann.userId)
    const toBen = direct(ben.userId)
    const sent = await ann.send(toBen, 'hello', {
      custom: { order: 7 },
      files: [new File(['bytes'], 'a.txt', { type: 'text/plain' })],
    })
    const { message } = await ben.gets('message')
    assert.deepEqual([message.seq, message.peer, message.custom], [sent.seq, toAnn, { order: 7 }])
    assert.equal(await (await ben.files.download(message.uris[0])).text(), 'bytes')
    ben.presence([ann.userId]).subscribe(() => {})
    await ben.gets('presence', ({ online }) => online)
    ben.setTyping(toAnn)
    await ann.gets('typing', ({ typing }) => typing)
    ben.inbox.markRead(message)
    await ann.gets('receipt', ({ read }) => read === 1)
    await ann.messages.edit(sent, 'hello again')
    await ben.gets('updated', (event) => event.message.text === 'hello again')
    await ben.messages.react(message, '👍')
    await ann.gets('reaction', ({ reaction, by }) => reaction === '👍' && by === ben.userId)
    await assert.rejects(ben.messages.edit(message, 'not mine'), {
      name: 'SynodError',
      code: 'not_allowed',
      retryable: false,
    })

    const timeline = ben.timeline(toAnn)
    timeline.subscribe(() => {})
    await ann.stream(
      toBen,
      (async function* () {
        yield 'so far'
        await until(
          'the partial is shown',
          () => timeline.getSnapshot().partials[0]?.text === 'so far',
        )
        yield ', so good'
      })(),
    )
    await synod
      .asUser(ann.userId)
      .send({ receiverId: ben.userId, messageText: 'shipped', system: true })
    await ann.messages.delete(sent)
    await ben.gets('deleted')
    const { messages, partials } = await timeline.load()
    assert.deepEqual(
      messages.map(({ text, system, custom }) => [text, system, custom]),
      [
        ['', undefined, undefined],
        ['so far, so good', undefined, undefined],
        ['shipped', true, undefined],
      ],
    )
    assert.deepEqual(partials, [])
    await ann.gets('message', ({ own }) => own)
    assert.deepEqual(
      [ann.log.message.length, ben.log.message.length, ann.log.sent.length],
      [1, 3, 2],
    )

    const team = await ann.groups.create('Team', [ben.userId])
    await ben.gets(
      'conversation',
      ({ type, conversation }) => type === 'added' && conversation.peer.name === team.name,
    )
    await ann.groups.removeMember(team.name, ben.userId)
    await ben.gets('conversation', ({ type }) => type === 'left')
    assert.deepEqual([...ann.log.error, ...ben.log.error], [])
  })

  test('a managed group is listed by its tags, and its capabilities follow the backend', async () => {
    const [agent, customer] = await Promise.all([connect('mg-agent'), connect('mg-customer')])
    const ticket = group('mg-ticket')
    const lists = ['open', 'closed/done'].map((tag) => agent.inbox.list({ tag }))
    for (const list of lists) list.subscribe(() => {})
    const sizes = () => lists.map((list) => list.getSnapshot().conversations.length).join()
    const members = [agent.userId, customer.userId]
    await synod.createGroup({ groupId: ticket.name, name: 'Late parcel', members, tags: ['open'] })
    await agent.gets('conversation', ({ conversation }) => conversation.managed)
    assert.equal(await rowOf(agent, ticket), undefined, 'it has no message yet')

    await customer.send(ticket, 'Where is it?')
    await until('the ticket is open', () => sizes() === '1,0')
    const [row] = lists[0].getSnapshot().conversations
    assert.deepEqual(
      [row.otherMembers, can(row, 'post'), can(row, 'leave')],
      [[customer.userId], true, false],
    )
    const found = await agent.inbox.find('PARC la')
    assert.deepEqual([found.conversations.map(({ id }) => id), found.next], [[row.id], null])

    const picture = await readFile(join(REPOSITORY, 'clients/examples/marketplace/photos/bike.png'))
    await synod.setGroupAvatar(ticket.name, picture)
    await synod.updateGroup(ticket.name, {
      name: 'Done',
      tags: ['closed/done'],
      permissions: { member: [] },
    })
    await until('the ticket is closed', () => sizes() === '0,1')
    const [closed] = lists[1].getSnapshot().conversations
    assert.deepEqual([closed.canPost, closed.capabilities], [false, []])
    assert.deepEqual(await bytesOf(await agent.groups.avatar(closed)), picture)
    await assert.rejects(customer.send(ticket, 'Hello?'), { code: 'not_allowed' })
    const tagged = await collect(synod.groups({ tag: 'closed/done' }))
    assert.deepEqual(
      tagged.map(({ groupId }) => groupId),
      [ticket.name],
    )
    assert.equal((await agent.policies.load()).setProfile, 'anyone')
  })

  test('a streamed answer is withdrawn if it fails, and ends where its reader stops it', async () => {
    const [bot, reader] = await Promise.all([connect('st-bot'), connect('st-reader')])
    const timeline = reader.timeline(direct(bot.userId))
    timeline.subscribe(() => {})
    const shown = () => timeline.getSnapshot().partials
    await reader.send(direct(bot.userId), 'Tell me')
    await bot.gets('message')

    const failing = async function* () {
      yield 'Half an'
      await until('it is shown', () => shown().length === 1)
      throw new Error('the model is down')
    }
    await assert.rejects(bot.stream(direct(reader.userId), failing), /the model is down/)
    await reader.gets('partial', ({ text }) => text === '')
    assert.deepEqual((await timeline.load()).partials, [])

    let signal
    const answer = bot.stream(direct(reader.userId), async function* (given) {
      signal = given
      yield 'So far:\n```js\na'
      await new Promise(() => {}) // A model that ignores the signal.
    })
    await reader.messages.stopStream(
      direct(bot.userId),
      await until('it is shown', () => shown()[0]),
    )
    assert.deepEqual([(await answer).text, signal.aborted], ['So far:\n```js\na\n```', true])
  })

  test('a channel member reads and reacts, and posts as an admin or where members post', async () => {
    const max = await connect('max')
    const nia = await connect('nia')
    const news = await max.groups.createChannel('News')
    const first = await max.send(news, 'before nia joined')
    await max.groups.addMembers(news.name, ['nia'])
    assert.deepEqual(await max.groups.listMembers(news.name, { after: 'max' }), {
      members: [{ userId: 'nia', role: 'member' }],
      next: null,
    })
    const listed = (what, matches) =>
      until(what, async () => (await nia.conversations.load()).conversations.find(matches))
    const { kind, memberCount, canPost } = await listed(
      'nia has the channel',
      ({ title, headAt }) => title === 'News' && headAt,
    )
    assert.deepEqual([kind, memberCount, canPost], ['channel', 2, false])

    const second = await max.send(news, 'live')
    await nia.gets('message', ({ message }) => message.seq === second.seq)
    assert.deepEqual(
      (await nia.timeline(news).load()).messages.map(({ text }) => text),
      ['before nia joined', 'live'],
    )
    nia.inbox.markRead(second)
    await until(
      'the read marker is stored',
      async () =>
        (await synod.asUser('nia').listConversations()).conversations[0]?.read === second.seq,
    )
    await nia.messages.react(first, '👍')
    await max.gets('reaction', ({ by }) => by === 'nia')

    await assert.rejects(nia.send(news, 'mine', { messageId: 'mine' }), {
      code: 'posting_not_allowed',
      retryable: false,
    })
    await max.groups.setRole(news.name, 'nia', 'admin')
    await listed('nia may post', (conversation) => conversation.canPost)
    await nia.messages.retry('mine')
    await max.gets('message', ({ message }) => message.text === 'mine')

    const forum = await max.groups.createChannel('Forum', ['nia'], { posting: 'members' })
    await listed('every member may post', ({ title, canPost }) => title === 'Forum' && canPost)
    await nia.send(forum, 'as a member')
    assert.deepEqual([...max.log.receipt, ...max.log.error, ...nia.log.error], [])
  })

  test('blocks, mutes, reports and suspensions take effect, with typed errors', async () => {
    const cy = await connect('cy')
    const dee = await connect('dee')
    await dee.messages.report(await cy.send(direct('dee'), 'spam'), 'unwanted')
    assert.equal((await synod.reports().next()).value.messageText, 'spam')
    await dee.inbox.setNotifications(direct('cy'), 'none')
    assert.equal((await (await connect('dee')).conversations.load()).conversations[0].muted, true)
    await dee.blocks.add('cy')
    assert.deepEqual(await dee.blocks.fetch(), ['cy'])
    await assert.rejects(cy.send(direct('dee'), 'more', { messageId: 'more' }), { code: 'blocked' })
    assert.equal((await cy.timeline(direct('dee')).load()).pending[0].status, 'failed')
    await dee.blocks.remove('cy')
    await cy.messages.retry('more')
    await dee.gets('message', ({ message }) => message.text === 'more')

    const error = await synod.putUser('cy', { custom: 5 }).catch((error) => error)
    assert.ok(error instanceof SynodError && error.requestId)
    assert.deepEqual([error.code, error.status, error.field], ['invalid_request', 400, 'custom'])
    await assert.rejects(
      createClient({ url: node.url, userId: 'cy', token: () => synod.createSession('cy') }),
      /certificate/,
    )

    await synod.suspendUser('cy')
    await cy.gets('connection', ({ error }) => error?.code === 'suspended')
    await synod.unsuspendUser('cy')
    await cy.send(direct('dee'), 'back')
  })

  test('a stored session keeps its device and keys, and an ended one is replaced', async () => {
    const storage = memoryStorage()
    const reasons = []
    const token = ({ reason }) => {
      reasons.push(reason)
      return synod.createSession('eve')
    }
    await synod.putUser('eve')
    const first = await connect('eve', { storage, token })
    const fay = await connect('fay')
    await fay.send(direct('eve'), 'in the clear')
    await until('encryption is possible', () =>
      fay.encryption.enable(direct('eve')).then(
        () => true,
        (error) => assert.equal(error.code, 'no_reader'),
      ),
    )
    await fay.send(direct('eve'), 'before')
    await first.gets(
      'message',
      ({ message }) => message.text === 'before' && message.encryption === 'opened',
    )
    await first.close()
    await fay.send(direct('eve'), 'while closed', { custom: { secret: 1 } })
    const second = await connect('eve', { storage, token })
    await second.gets('message', ({ message }) => message.custom?.secret === 1)
    assert.deepEqual(reasons, ['start'])
    await synod.signOutUser('eve')
    await until(
      'a new session is in use',
      () => second.log.connection.filter(({ status }) => status === 'online').length > 1,
    )
    await second.send(direct('fay'), 'from a new device')
    await fay.gets('message', ({ message }) => message.text === 'from a new device')
    assert.deepEqual(reasons, ['start', 'rejected'])
  })

  test('the token of an issuer is renewed on the live connection', async () => {
    const reasons = []
    const gus = await connect('gus@example.com', {
      token: ({ reason, installationId }) =>
        jwt({ sub: 'gus@example.com', device: installationId, jti: `${reasons.push(reason)}` }, 10),
    })
    // The third request comes after the first token has expired.
    await until('two renewals', () => reasons.length >= 3)
    await gus.send(direct(gus.userId), 'still here')
    assert.deepEqual(
      gus.log.connection.map(({ status }) => status),
      ['online'],
    )
    assert.equal((await gus.account.devices()).length, 1)
  })

  test('a bot with empty storage answers each message once, whenever it dies', async () => {
    const hal = await connect('hal')
    const handled = []
    const answer = (bot, message) => {
      handled.push(message.text)
      return bot.send(message.peer, `re ${message.text}`, { replyTo: message.seq })
    }
    const first = await connect('bot')
    // The first consumer dies after answering the second message. At that point, the second message
    // is still unread, and the third has been delivered.
    first.consume(async (message) => {
      await answer(first, message)
      if (message.text === 'two') await new Promise(() => {})
    })
    for (const text of ['one', 'two', 'three']) await hal.send(direct('bot'), text)
    await hal.gets('message', ({ message }) => message.text === 're two')
    await first.gets('message', ({ message }) => message.text === 'three')
    await first.close()
    await hal.send(direct('bot'), 'four')
    const second = await connect('bot')
    second.consume((message) => answer(second, message))
    await (await connect('ida')).send(direct('bot'), 'five')
    await until(
      () => `all are handled: ${handled}`,
      () => handled.includes('four') && handled.includes('five'),
    )
    assert.deepEqual(
      handled.filter((text) => text !== 'five'),
      ['one', 'two', 'three', 'four'],
    )
  })

  test('the feed resumes at a stored cursor, and a user can be exported and deleted', async () => {
    const stop = new AbortController()
    let cursor
    for await (const _ of synod.events({
      signal: stop.signal,
      onCursor(next) {
        cursor = next
        stop.abort()
      },
    }))
      continue
    for (const user of ['joe', 'kim']) await synod.putUser(user)
    const { canonicalId } = await synod
      .asUser('joe')
      .send({ receiverId: 'kim', messageText: 'while away' })
    await synod.asUser('kim').react(canonicalId, '👍')
    for await (const { type, data } of synod.events({ cursor }))
      if (type === 'message.created' && data.messageText === 'while away') break
    assert.match(await (await synod.exportUser('joe')).text(), /while away/)
    await synod.deleteUser('joe', { messages: 'erase' })
    const found = []
    for await (const { userId, state } of synod.users({ prefix: 'kim' }))
      found.push([userId, state])
    assert.deepEqual(found, [['kim', 'active']])
  })

  test('the inbox has the unread total, pins, the archive, threads and edits of custom data', async () => {
    const mia = await connect('mia')
    const ned = await connect('ned')
    const team = await mia.groups.create('Team', ['ned'])
    const root = await mia.send(team, 'root', { custom: { state: 'open' } })
    await mia.send(team, 'first reply', { thread: root.seq })
    for (let at = 0; at < 60; at += 1) await mia.send(team, 'other')
    await mia.send(team, 'second reply', { thread: root.seq })
    await until('ned has 63 unread', async () => (await rowOf(ned, team))?.unread === 63)
    assert.deepEqual(await ned.inbox.unreadTotal(), {
      messages: 63,
      conversations: 1,
      capped: false,
    })
    const first = await ned.messages.listThread(root, { limit: 2 })
    const second = await ned.messages.listThread(root, { after: first.next })
    assert.deepEqual(
      [
        first.messages.map(({ seq }) => seq),
        first.messages[0].replyCount,
        second.messages.map(({ seq }) => seq),
        second.next,
      ],
      [[1, 2], 2, [63], null],
    )

    await mia.messages.update(root, { custom: { state: 'done' }, mentions: ['ned'] })
    const { message } = await ned.gets('updated')
    assert.deepEqual(
      [message.text, message.custom, message.mentions],
      ['root', { state: 'done' }, ['ned']],
    )
    await mia.gets('updated', (event) => event.message.custom.state === 'done')
    await mia.messages.update(root, { custom: null, mentions: null })
    await ned.gets(
      'updated',
      (event) => event.message.text === 'root' && !event.message.custom && !event.message.mentions,
    )
    await ned.messages.react(root, 'spam')
    await mia.messages.removeReaction(root, 'ned')
    await ned.gets(
      'reaction',
      (event) => event.reaction === '' && event.message.reactions.length === 0,
    )

    await Promise.all([ned.inbox.pin(team), ned.inbox.archive(team)])
    const other = await connect('ned')
    await until(
      'the other device has both flags',
      async () => (await rowOf(other, team))?.pinned && (await rowOf(other, team)).archived,
    )
    const thread = await other.thread(team, root.seq).load()
    assert.deepEqual(
      [thread.root.replyCount, thread.replies.map(({ text }) => text)],
      [2, ['first reply', 'second reply']],
    )
    await Promise.all([other.inbox.unpin(team), other.inbox.unarchive(team)])
    ned.reconnect()
    await until(
      'the flags are gone',
      async () => !(await rowOf(ned, team)).pinned && !(await rowOf(ned, team)).archived,
    )
  })

  for (const mode of ['plain', 'encrypted']) {
    test(`levels, marks, pins and deleting reach the other device of a user: ${mode}`, async () => {
      const writer = `${mode}-writer`
      const reader = `${mode}-reader`
      const ida = await connect(writer)
      const storage = memoryStorage()
      let phone = await connect(reader, { storage })
      const laptop = await connect(reader)
      const team = await ida.groups.create('Team', [reader])
      const id = ida.conversationId(team)
      if (mode === 'encrypted') {
        await until(
          'both devices can decrypt',
          async () => (await phone.identity.refresh()).devices.length === 2,
        )
        await ida.encryption.enable(team)
      }
      const both = (what, holds) =>
        Promise.all(
          [phone, laptop].map((device) =>
            until(what, async () => holds(await device.inbox.get(id), device)),
          ),
        )
      const badge = async (device) => {
        const { messages, conversations } = await device.unread.load()
        return `${messages} in ${conversations}`
      }

      const linkPreview = {
        url: 'https://example.com/',
        title: 'Example',
        description: undefined,
        image: 'data:image/png;base64,iVBORw0KGgo=',
      }
      const first = await ida.send(team, 'secret https://example.com/', { linkPreview })
      const last = await ida.send(team, '@all secret', { mentionAll: true })
      assert.deepEqual((await laptop.gets('message')).message.linkPreview, linkPreview)
      await phone.inbox.setNotifications(team, 'mentions')
      await both(
        'only the mention counts',
        async (row, device) => row.mentionsOnly && (await badge(device)) === '1 in 1',
      )
      const refusal = mode === 'plain' ? 'not_allowed' : 'encrypted_only'
      await assert.rejects(ida.messages.previewLink(team, 'https://example.com/'), {
        code: refusal,
      })

      await ida.messages.pin(first)
      await ida.messages.pin(last)
      await ida.messages.delete(last)
      await both('the pin goes with its message', (row) => row.pins?.join() === `${first.seq}`)
      const { messages } = await laptop.messages.pins(team).load()
      assert.deepEqual(
        messages.map(({ text }) => text),
        [first.text],
      )

      // The node delays a read confirmation for a moment. Check that the following request, which
      // marks the conversation as unread, does not overtake that confirmation.
      laptop.inbox.markRead(last)
      await laptop.inbox.markUnread(team)
      await both(
        'it is read and marked',
        (row) => row.acknowledgedRead === last.seq && row.markedUnread,
      )
      laptop.inbox.markRead(last)
      await both('it is read', (row) => row.unread === 0 && !row.markedUnread)
      // Call `markUnread` on a client that cannot reach a node. The call is queued in the storage,
      // so it takes effect even after that client has been closed.
      await phone.close()
      phone = await createClient({ url: `https://127.0.0.1:${PORT_BASE + 9}`, storage })
      phone.inbox.markUnread(team).catch(() => {})
      await until(
        'the mark shows offline',
        async () => (await phone.inbox.list({ unread: true }).load()).conversations.length === 1,
      )
      await phone.close()
      phone = await connect(reader, { storage })
      await both(
        'it is marked',
        async (row, device) => row.markedUnread && (await badge(device)) === '0 in 1',
      )
      const timeline = laptop.timeline(team)
      await timeline.load()
      timeline.markRead()
      await both('reading it again removes the mark', (row) => !row.markedUnread)

      await phone.inbox.deleteHistory(team)
      await both('it has left the list', async (_, device) => !(await rowOf(device, team)))
      await ida.send(team, 'new')
      await both('it is back', async (_, device) => (await rowOf(device, team))?.unread === 1)
      for (const device of [phone, laptop]) {
        const shown = await device.timeline(team).load()
        assert.deepEqual(
          [shown.messages.map(({ text }) => text), shown.conversation.pins ?? []],
          [['new'], []],
        )
        assert.deepEqual(
          (await device.messages.search('secret', { conversation: id })).messages,
          [],
        )
      }
      assert.equal((await ida.messages.search('secret', { conversation: id })).messages.length, 1)
    })
  }

  test('posts from before joining a channel are not unread', async () => {
    const owner = await connect('ola')
    const reader = await connect('pat')
    const news = await owner.groups.createChannel('News')
    const old = [
      await owner.send(news, 'one'),
      await owner.send(news, 'two'),
      await owner.send(news, 'three'),
    ]
    await owner.groups.addMembers(news.name, ['pat'])
    await until('the channel is listed and live', async () => {
      const row = await rowOf(reader, news)
      return row?.title === 'News' && row.headAt
    })
    await owner.send(news, 'four')
    await reader.gets('message', ({ message }) => message.text === 'four')
    const { firstUnread, conversation } = await reader.timeline(news).load()
    assert.deepEqual([firstUnread, conversation.unread], [4, 1])
    await owner.messages.delete(old[0])
    await reader.gets('deleted')
    assert.equal((await rowOf(reader, news)).unread, 1)
  })

  test('the backend client stores and returns the same bytes, whatever holds them', async () => {
    await synod.putUser('quin')
    const quin = synod.asUser('quin')
    const bytes = Buffer.from([0, 0xff, 0xc3, 0x28, 13, 10])
    const padded = Uint8Array.from([1, ...bytes, 2])
    const holders = () => [
      bytes,
      padded.subarray(1, -1),
      new DataView(padded.buffer, 1, 6),
      Uint8Array.from(bytes).buffer,
      new Blob([bytes]),
      new Blob([bytes]).stream(),
      Readable.from([bytes.subarray(0, 3), bytes.subarray(3)]),
    ]
    for (const body of holders()) {
      const { assetId: id } = await quin.request('post', '/asset', { body })
      assert.deepEqual(
        await bytesOf(await quin.request('get', '/asset/{id}', { path: { id } })),
        bytes,
      )
    }
    for (const body of holders())
      assert.deepEqual(await bytesOf(await quin.download((await quin.upload(body)).uri)), bytes)
    for (const type of ['application/json', 'multipart/form-data; boundary=x']) {
      assert.equal(
        await (await quin.download((await quin.upload('{ "é": 1.0 }', { type })).uri)).text(),
        '{ "é": 1.0 }',
      )
    }
    for (const body of ['\ud800', Readable.from(['text']), new FormData()])
      await assert.rejects(quin.request('post', '/asset', { body }), { field: 'body' })
    await assert.rejects(quin.send({ receiverId: 'quin', messageText: '', custom: { bytes } }), {
      field: 'body',
    })
    const client = await connect('quin')
    await assert.rejects(client.send(direct('quin'), '', { custom: { bytes } }), {
      field: 'custom',
    })
    await assert.rejects(client.send(direct('quin'), '', { files: [bytes] }), { field: 'files' })
  })

  test('the backend administers a group, and reads a report after its message is deleted', async () => {
    const rae = await connect('rae')
    await synod.putUser('sam')
    await synod.putUser('tom')
    const { cursor } = await synod.request('get', '/v1/admin/events')
    const sam = synod.asUser('sam')
    const { groupId } = await sam.createGroup({ groupId: 'club-1', name: 'Club', members: ['rae'] })
    await until('the group is listed', () => rowOf(rae, group(groupId)))
    await synod.updateGroup(groupId, { name: 'Chess', custom: { level: 2 } })
    await synod.addMembers(groupId, ['tom'])
    await synod.setRole(groupId, 'rae', 'owner')
    const { change, conversation } = await rae.gets(
      'conversation',
      (event) => event.change?.what.kind === 'role',
    )
    assert.ok(isByBackend(change, conversation))
    await synod.removeMember(groupId, 'tom')
    assert.deepEqual(
      (await collect(synod.members(groupId))).map(({ userId, role }) => [userId, role]),
      [
        ['rae', 'owner'],
        ['sam', 'owner'],
      ],
    )
    assert.deepEqual(
      (await collect(synod.groups({ prefix: 'club-' }))).map(({ name }) => name),
      ['Chess'],
    )
    assert.deepEqual((await synod.getGroup(groupId)).custom, { level: 2 })
    const missing = new Set(['conversation.updated', 'member.updated'])
    for await (const { type } of synod.events({ cursor }))
      if (missing.delete(type) && missing.size === 0) break

    const { uri } = await sam.upload(new File(['evidence'], "l'été (1).txt"))
    const { canonicalId } = await sam.send({ groupId, messageText: 'look', attachmentURI: [uri] })
    await sam.edit(canonicalId, { custom: { edited: true } })
    await sam.react(canonicalId, 'spam')
    await synod.removeReaction(canonicalId, 'sam')
    await rae.messages.report((await rae.gets('message')).message, 'spam')
    await synod.deleteMessage(canonicalId)
    const report = (await collect(synod.reports())).find(
      (found) => found.canonicalId === canonicalId,
    )
    assert.deepEqual(
      [report.messageText, report.custom, report.reactions, report.files[0].name],
      ['look', { edited: true }, [], "l'été (1).txt"],
    )
    assert.equal(
      await (await synod.downloadReportFile(report.id, report.files[0].uri)).text(),
      'evidence',
    )
    await synod.deleteGroup(groupId)
    await rae.gets('conversation', ({ type }) => type === 'left')
  })

  test('an import names a bad line of any part, resumes, and leaves nothing unread', async () => {
    const message = (at) => ({
      type: 'message',
      senderId: 'uma',
      groupId: 'old',
      messageId: `m${at}`,
      timestamp: new Date(at * 1_000).toISOString(),
      messageText: `é ${at}`,
    })
    const lines = [
      { type: 'user', userId: 'uma' },
      { type: 'user', userId: 'vic' },
      { type: 'group', groupId: 'old', name: 'Old', members: ['uma', 'vic'] },
      ...Array.from({ length: 1_200 }, (_, at) => message(at + 1)),
    ]
    await assert.rejects(synod.import(lines.with(1_100, { ...message(1), timestamp: 'never' })), {
      code: 'invalid_line',
      line: 1_101,
      field: 'timestamp',
    })
    await assert.rejects(synod.import([JSON.stringify(lines[0]), '', '{}\n{}']), {
      code: 'invalid_line',
      line: 3,
    })
    await assert.rejects(
      synod.import([lines[0], { ...message(1), messageText: 'x'.repeat(1 << 20) }]),
      { code: 'invalid_line', line: 2 },
    )
    lines[1_050].messageText = 'edited'
    const file = join(directory, 'history.jsonl')
    await writeFile(file, lines.map((line) => JSON.stringify(line)).join('\n'))
    const progress = []
    const counts = await synod.import(createReadStream(file, { highWaterMark: 777 }), {
      onProgress: (stored) => progress.push(stored),
    })
    assert.deepEqual(
      [counts.messages, counts.skipped, counts.changed, counts.changedLines, progress],
      [103, 1_099, 1, [{ line: 1_051, field: 'messageText' }], [1_000, 1_203]],
    )
    const { messages, conversation, firstUnread } = await (
      await connect('vic')
    )
      .timeline(group('old'))
      .load()
    assert.deepEqual(
      [messages.at(-1).text, messages.at(-1).at, conversation.unread, firstUnread],
      ['é 1200', 1_200_000, 0, undefined],
    )
  })

  test('the Slack example passes its tests, and its sample and a later export are imported', async () => {
    const example = join(REPOSITORY, 'clients/examples/slack-import')
    await run(example, 'npm', ['install', '--prefer-offline', '--no-save'])
    // Unset `NODE_TEST_CONTEXT`. Otherwise the example's tests would report to this runner instead
    // of through their exit code.
    await run(example, 'npm', ['test'], { NODE_TEST_CONTEXT: undefined })
    const copy = join(directory, 'slack')
    await cp(join(example, 'sample'), copy, { recursive: true })
    async function convertAndImport() {
      const args = [join(example, 'convert.js'), copy, '--upload', node.plainUrl]
      const lines = await run(directory, process.execPath, args, { SYNOD_API_KEY: node.apiKey })
      await writeFile(join(directory, 'slack.jsonl'), lines)
      return JSON.parse(await node.command('import', 'slack.jsonl', '--json'))
    }

    const first = await convertAndImport()
    assert.deepEqual([first.messages, first.suspended, first.changed], [8, 1, 0])
    const ann = synod.asUser('U01ANN')
    const { conversationId } = await synod.getGroup('C01')
    const [joined, root, , reply, placeholder, plan] = payloads(
      await ann.listMessages(conversationId),
    )
    assert.deepEqual(
      [joined.system, root.mentions, root.reactions.length, Date.parse(root.serverTimestamp)],
      [true, ['U01ANN'], 2, 1_709_285_000_000],
    )
    assert.deepEqual([reply.threadId, plan.threadId], [root.canonicalId, placeholder.canonicalId])
    assert.equal(await (await ann.download(plan.attachmentURI[0])).text(), 'Ship in March.\n')

    const secret = { id: 'G01', name: 'secret', members: ['U03CY', 'U01ANN'] }
    const day = [
      { user: 'U01ANN', ts: '1709280000.000100', text: 'Edited' },
      { user: 'U01ANN', ts: '1709280001.000100', text: 'Ben has left' },
    ]
    await writeFile(join(copy, 'groups.json'), JSON.stringify([secret]))
    await writeFile(join(copy, 'secret/2024-03-01.json'), JSON.stringify(day))
    const later = await convertAndImport()
    assert.deepEqual([later.messages, later.removed, later.changed], [1, 1, 1])
    assert.deepEqual(
      (await synod.getGroup('G01')).members.map(({ userId, role }) => `${userId} ${role}`),
      ['U01ANN owner', 'U03CY member'],
    )
  })

  test('the client runs without the globals that React Native lacks, and its outbox survives being killed', async (t) => {
    const script = await bundle()
    const items = new Map()
    const errors = []
    const friend = await connect('wes')
    const TEXT = '\ufeffGrüße, 世界 👩🏽‍💻 100%'
    await synod.putUser('xia', { password: 'a long password' })
    async function launch(options) {
      const app = startApp(script, items, options)
      t.after(app.kill)
      const client = await app.sdk.createClient({
        url: node.plainUrl,
        storage: app.sdk.keyValueStorage(app.asyncStorage),
      })
      client.on('error', (error) => errors.push(error))
      const texts = async (peer = direct('wes')) =>
        [...(await client.timeline(peer).load()).messages].map(({ text }) => text)
      return { ...app, client, texts }
    }

    const first = await launch()
    for (const name of [
      'crypto',
      'TextDecoder',
      'structuredClone',
      'indexedDB',
      'window',
      'document',
      'navigator',
    ])
      assert.equal(first.evaluate(`typeof ${name}`), 'undefined')
    await first.client.signIn('xia', 'a long password')
    await first.client.send(direct('wes'), TEXT, { custom: { città: 'Köln' } })
    const { message } = await friend.gets('message')
    assert.deepEqual([message.text, message.custom], [TEXT, { città: 'Köln' }])
    await friend.send(direct('xia'), `${TEXT}!`)
    await until('the answer arrives', async () => (await first.texts())[1] === `${TEXT}!`)
    await assert.rejects(first.client.encryption.enable(direct('wes')), {
      code: 'crypto_unavailable',
    })
    await assert.rejects(first.client.keyBackup.create(), { code: 'crypto_unavailable' })
    first.kill()

    const offline = await launch({ isOffline: true })
    assert.deepEqual([offline.client.userId, await offline.texts()], ['xia', [TEXT, `${TEXT}!`]])
    await offline.client.enqueue(direct('wes'), 'written offline ✈')
    offline.kill()

    const last = await launch()
    await friend.gets('message', (event) => event.message.text === 'written offline ✈')
    assert.equal((await last.client.account.devices()).length, 1)

    // The client `last` has no cryptography, so it cannot read or send in an encrypted group. Being
    // a member of such a group must not keep it from using its other conversations.
    await connect('yan')
    const secret = await friend.groups.create('Secret', ['xia', 'yan'])
    await until('yan has published keys', () =>
      friend.encryption.enable(secret).then(
        () => true,
        (error) => assert.equal(error.code, 'no_reader'),
      ),
    )
    await friend.send(secret, 'hidden')
    await until('the encrypted message arrives', async () =>
      (await last.client.timeline(secret).load()).messages.some(
        ({ encryption }) => encryption === 'before',
      ),
    )
    assert.equal((await rowOf(last.client, secret)).encrypted, true)
    await assert.rejects(last.client.send(secret, 'plain'), { code: 'crypto_unavailable' })
    await last.client.send(direct('wes'), 'bye')
    assert.deepEqual(await last.texts(), [TEXT, `${TEXT}!`, 'written offline ✈', 'bye'])
    await last.client.close()
    assert.deepEqual(errors, [])
  })

  test('an account that is larger than the window has its old conversations, flags and totals', async () => {
    const olga = await connect('olga')
    const pia = await connect('pia')
    const secret = direct('pia')
    await until('pia can decrypt', () =>
      olga.encryption.enable(secret).then(
        () => true,
        () => false,
      ),
    )
    await olga.send(secret, 'long ago')
    const groups = []
    for (let at = 0; at < 45; at += 1) {
      const { groupId } = await synod
        .asUser('pia')
        .createGroup({ name: `G${at}`, members: ['olga'] })
      await synod.asUser('pia').send({ groupId, messageText: `@olga ${at}`, mentions: ['olga'] })
      groups.push(group(groupId))
    }
    await olga.inbox.pin(groups[0])
    await until(
      'the list has every group',
      async () => (await olga.inbox.unreadTotal()).messages === 45,
    )

    const phone = await connect('olga')
    phone.unread.subscribe(() => {})
    const { conversations, hasMore } = await phone.conversations.load()
    assert.deepEqual([conversations.length, hasMore], [31, true])
    const { title, mentions } = conversations[0]
    assert.deepEqual([title, mentions, conversations[30].title], ['G44', 1, 'G0'])
    assert.equal((await phone.timeline(groups[1]).load()).messages[0].text, '@olga 1')
    await olga.inbox.pin(groups[2])
    await until('the phone has the pin', async () => (await rowOf(phone, groups[2]))?.pinned)
    await until('the phone has the total', () => phone.unread.getSnapshot().messages === 45)

    await until('the phone has joined the old encrypted conversation', async () =>
      (await pia.timeline(direct('olga')).load()).messages.some(
        ({ newDevices, seq }) => newDevices && seq > 2,
      ),
    )
    await pia.send(direct('olga'), 'still there?')
    await phone.gets('message', ({ message }) => message.text === 'still there?')

    await phone.inbox.markAllRead()
    await until('nothing is unread', () => phone.unread.getSnapshot().messages === 0)
    assert.deepEqual([...olga.log.error, ...phone.log.error], [])
  })

  test('after an absence a deleted group is gone, and a long backlog is fetched on demand', async () => {
    const options = { storage: memoryStorage(), skipBacklog: true }
    const quinn = await connect('quinn', options)
    const rita = await connect('rita')
    const busy = await rita.groups.create('Busy', ['quinn'])
    const doomed = await rita.groups.create('Doomed', ['quinn'])
    await until(
      'quinn has the groups',
      async () => (await rowOf(quinn, busy)) && rowOf(quinn, doomed),
    )
    await rita.groups.addMembers(busy.name, [(await connect('sven')).userId])
    await until('quinn counts sven', async () => (await rowOf(quinn, busy)).memberCount === 3)
    await quinn.close()
    for (let at = 1; at <= 120; at += 1) await rita.send(busy, `${at}`)
    await rita.groups.delete(doomed.name)

    const back = await connect('quinn', options)
    await assert.rejects(back.send(doomed, 'anyone?'), { retryable: false })
    await until('the group is gone', async () => !(await rowOf(back, doomed)))
    await until('the count is exact', async () => (await rowOf(back, busy)).unread === 120)
    const answer = await back.send(busy, 'back')
    const { messages } = await back.timeline(busy).load()
    assert.deepEqual([messages.length, messages[0].seq], [50, answer.seq - 49])
    assert.deepEqual([back.log.message, back.log.error], [[], []])
  })

  test('the process exits after close, whether connected or still connecting', async () => {
    const friend = await connect('lee-friend')
    await until('the friend has a key package', async () => {
      const { keyPackages } = await synod
        .asUser('lee-friend')
        .request('get', '/v1/users/{user}/key-packages', { path: { user: 'lee-friend' } })
      return keyPackages.length > 0
    })
    const script = `
      import { createClient, direct } from '@synod/sdk'
      import { createServerClient } from '@synod/sdk/server'
      const { NODE_URL: url, NODE_CA: ca, API_KEY: apiKey } = process.env
      const synod = createServerClient({ url, ca, apiKey })
      await synod.putUser('lee')
      const open = () => createClient({ url, ca, userId: 'lee', token: () => synod.createSession('lee') })
      await (await open()).close()
      const client = await open()
      client.conversations.subscribe(() => {})
      client.timeline(direct('lee')).subscribe(() => {})
      await client.send(direct('lee'), 'note to self')
      // Start the encryption module's worker. It must keep the process alive while it is busy, but
      // not while it is idle.
      await client.encryption.enable(direct('lee-friend'))
      await client.send(direct('lee-friend'), 'sealed')
      const unanswered = client.send(direct('lee'), 'too late').catch((error) => error.code)
      await client.close()
      console.log(await unanswered)`
    const env = { NODE_URL: node.url, NODE_CA: node.ca.toString(), API_KEY: node.apiKey }
    assert.equal(
      await run(
        join(REPOSITORY, 'clients/typescript'),
        process.execPath,
        ['--input-type=module', '-e', script],
        env,
      ),
      'closed\n',
    )
    await friend.gets(
      'message',
      ({ message }) => message.text === 'sealed' && message.encryption === 'opened',
    )
  })
})
