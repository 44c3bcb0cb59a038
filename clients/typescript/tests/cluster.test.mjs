// The built package in plain Node.js, against a real node.

import assert from 'node:assert/strict'
import { generateKeyPairSync, sign } from 'node:crypto'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import { createClient, direct, memoryStorage, SynodError } from '@synod/sdk'
import { createServerClient } from '@synod/sdk/server'
import { PORT_BASE, REPOSITORY, run, startNode, TIMEOUT_MS, until } from './support.mjs'

const EVENTS = ['message', 'sent', 'updated', 'deleted', 'reaction', 'partial', 'typing', 'presence', 'receipt', 'conversation', 'connection', 'session', 'error']
const issuer = generateKeyPairSync('ed25519')
const clients = []
let directory, node, synod

function jwt(claims, seconds) {
  const now = Math.floor(Date.now() / 1_000)
  const parts = [{ alg: 'EdDSA', typ: 'JWT' }, { iss: 'https://id.example.com', aud: 'synod', iat: now, exp: now + seconds, ...claims }]
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.')
  return `${signed}.${sign(null, Buffer.from(signed), issuer.privateKey).toString('base64url')}`
}

/** Connects a user. `client.log` has its events, and `client.gets` waits for one. */
async function connect(userId, options = {}) {
  if (!options.token) await synod.putUser(userId)
  const client = await createClient({ url: node.url, ca: node.ca, userId, token: () => synod.createSession(userId), ...options })
  clients.push(client)
  const log = Object.fromEntries(EVENTS.map((type) => [type, []]))
  for (const type of EVENTS) client.on(type, (event) => log[type].push(event))
  const gets = (type, matches = () => true) => until(() => `${userId} gets ${type} ${matches}; so far ${JSON.stringify(log[type])}`, () => log[type].find(matches))
  await until(`${userId} is online`, () => client.connection.getSnapshot().status === 'online')
  return Object.assign(client, { log, gets })
}

describe('the package in Node.js', { timeout: 10 * TIMEOUT_MS }, () => {
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'synod-sdk-'))
    await writeFile(join(directory, 'issuer.pem'), issuer.publicKey.export({ type: 'spki', format: 'pem' }))
    node = await startNode(directory, PORT_BASE, '[[auth.issuers]]\nissuer = "https://id.example.com"\naudience = "synod"\nkeys = "issuer.pem"\n')
    // Nothing listens on the first address.
    synod = createServerClient({ url: [`https://127.0.0.1:${PORT_BASE + 9}`, node.url], ca: node.ca, apiKey: node.apiKey })
  })
  after(async () => {
    await Promise.all(clients.map((client) => client.close()))
    synod?.close()
    await node?.stop()
    await rm(directory, { recursive: true, force: true })
  })

  test('events say what changed, and timelines show it', async () => {
    const [ann, ben] = [await connect('auth0|ann'), await connect(`b/${'e'.repeat(251)}%n`)]
    const [toAnn, toBen] = [direct(ann.userId), direct(ben.userId)]
    const sent = await ann.send(toBen, 'hello', { custom: { order: 7 }, files: [new File(['bytes'], 'a.txt', { type: 'text/plain' })] })
    const { message } = await ben.gets('message')
    assert.deepEqual([message.seq, message.peer, message.custom], [sent.seq, toAnn, { order: 7 }])
    assert.equal(await (await ben.download(message.uris[0])).text(), 'bytes')
    ben.presence([ann.userId]).subscribe(() => {})
    await ben.gets('presence', ({ online }) => online)
    ben.setTyping(toAnn)
    await ann.gets('typing', ({ typing }) => typing)
    ben.markRead(message)
    await ann.gets('receipt', ({ read }) => read === 1)
    await ann.edit(sent, 'hello again')
    await ben.gets('updated', (event) => event.message.text === 'hello again')
    await ben.react(message, '👍')
    await ann.gets('reaction', ({ reaction, by }) => reaction === '👍' && by === ben.userId)
    await assert.rejects(ben.edit(message, 'not mine'), { name: 'SynodError', code: 'not_allowed', retryable: false })

    const timeline = ben.timeline(toAnn)
    timeline.subscribe(() => {})
    await ann.stream(toBen, (async function* () {
      yield 'so far'
      await until('the partial is shown', () => timeline.getSnapshot().partials[0]?.text === 'so far')
      yield ', so good'
    })())
    await synod.asUser(ann.userId).send({ receiverId: ben.userId, messageText: 'shipped', system: true })
    await ann.delete(sent)
    await ben.gets('deleted')
    const { messages, partials } = await timeline.load()
    assert.deepEqual(messages.map(({ text, system, custom }) => [text, system, custom]), [['', undefined, undefined], ['so far, so good', undefined, undefined], ['shipped', true, undefined]])
    assert.deepEqual(partials, [])
    await ann.gets('message', ({ own }) => own)
    assert.deepEqual([ann.log.message.length, ben.log.message.length, ann.log.sent.length], [1, 3, 2])

    const team = await ann.createGroup('Team', [ben.userId])
    await ben.gets('conversation', ({ type, conversation }) => type === 'added' && conversation.peer.name === team.name)
    await ann.removeMember(team.name, ben.userId)
    await ben.gets('conversation', ({ type }) => type === 'left')
    assert.deepEqual([...ann.log.error, ...ben.log.error], [])
  })

  test('a channel member reads and reacts, and posts only as an admin', async () => {
    const [max, nia] = [await connect('max'), await connect('nia')]
    const news = await max.createChannel('News')
    const first = await max.send(news, 'before nia joined')
    await max.addMembers(news.name, ['nia'])
    assert.deepEqual(await max.listMembers(news.name, { after: 'max' }), { members: [{ userId: 'nia', role: 'member' }], next: null })
    const listed = (what, matches) => until(what, async () => (await nia.conversations.load()).conversations.find(matches))
    const { kind, memberCount, canPost } = await listed('nia has the channel', ({ title, headAt }) => title === 'News' && headAt)
    assert.deepEqual([kind, memberCount, canPost], ['channel', 2, false])

    const second = await max.send(news, 'live')
    await nia.gets('message', ({ message }) => message.seq === second.seq)
    assert.deepEqual((await nia.timeline(news).load()).messages.map(({ text }) => text), ['before nia joined', 'live'])
    nia.markRead(second)
    await until('the read marker is stored', async () => (await synod.asUser('nia').listConversations()).conversations[0]?.read === second.seq)
    await nia.react(first, '👍')
    await max.gets('reaction', ({ by }) => by === 'nia')

    await assert.rejects(nia.send(news, 'mine', { messageId: 'mine' }), { code: 'posting_not_allowed', retryable: false })
    await max.setRole(news.name, 'nia', 'admin')
    await listed('nia may post', (conversation) => conversation.canPost)
    await nia.retry('mine')
    await max.gets('message', ({ message }) => message.text === 'mine')
    assert.deepEqual([...max.log.receipt, ...max.log.error, ...nia.log.error], [])
  })

  test('blocks, mutes, reports and suspensions take effect, with typed errors', async () => {
    const [cy, dee] = [await connect('cy'), await connect('dee')]
    await dee.report(await cy.send(direct('dee'), 'spam'), 'unwanted')
    assert.equal((await synod.reports().next()).value.messageText, 'spam')
    await dee.mute(direct('cy'))
    assert.equal((await (await connect('dee')).conversations.load()).conversations[0].muted, true)
    await dee.block('cy')
    assert.deepEqual(await dee.blockedUsers(), ['cy'])
    await assert.rejects(cy.send(direct('dee'), 'more', { messageId: 'more' }), { code: 'blocked' })
    assert.equal((await cy.timeline(direct('dee')).load()).pending[0].status, 'failed')
    await dee.unblock('cy')
    await cy.retry('more')
    await dee.gets('message', ({ message }) => message.text === 'more')

    const error = await synod.putUser('cy', { custom: 5 }).catch((error) => error)
    assert.ok(error instanceof SynodError && error.requestId)
    assert.deepEqual([error.code, error.status, error.field], ['invalid_request', 400, 'custom'])
    await assert.rejects(createClient({ url: node.url, userId: 'cy', token: () => synod.createSession('cy') }), /certificate/)

    await synod.suspendUser('cy')
    await cy.gets('connection', ({ error }) => error?.code === 'suspended')
    await synod.unsuspendUser('cy')
    await cy.send(direct('dee'), 'back')
  })

  test('a stored session keeps its device and keys, and an ended one is replaced', async () => {
    const [storage, reasons] = [memoryStorage(), []]
    const token = ({ reason }) => { reasons.push(reason); return synod.createSession('eve') }
    await synod.putUser('eve')
    const [first, fay] = [await connect('eve', { storage, token }), await connect('fay')]
    await fay.send(direct('eve'), 'in the clear')
    await until('encryption is possible', () => fay.encrypt(direct('eve')).then(() => true, (error) => assert.equal(error.code, 'no_reader')))
    await fay.send(direct('eve'), 'before')
    await first.gets('message', ({ message }) => message.text === 'before' && message.encryption === 'opened')
    await first.close()
    await fay.send(direct('eve'), 'while closed', { custom: { secret: 1 } })
    const second = await connect('eve', { storage, token })
    await second.gets('message', ({ message }) => message.custom?.secret === 1)
    assert.deepEqual(reasons, ['start'])
    await synod.signOutUser('eve')
    await until('a new session is in use', () => second.log.connection.filter(({ status }) => status === 'online').length > 1)
    await second.send(direct('fay'), 'from a new device')
    await fay.gets('message', ({ message }) => message.text === 'from a new device')
    assert.deepEqual(reasons, ['start', 'rejected'])
  })

  test('the token of an issuer is renewed on the live connection', async () => {
    const reasons = []
    const gus = await connect('gus@example.com', { token: ({ reason, installationId }) => jwt({ sub: 'gus@example.com', device: installationId, jti: `${reasons.push(reason)}` }, 10) })
    // The third request comes after the first token has expired.
    await until('two renewals', () => reasons.length >= 3)
    await gus.send(direct(gus.userId), 'still here')
    assert.deepEqual(gus.log.connection.map(({ status }) => status), ['online'])
    assert.equal((await gus.listDevices()).length, 1)
  })

  test('a bot with empty storage answers each message once, whenever it dies', async () => {
    const hal = await connect('hal')
    const handled = []
    const answer = (bot, message) => { handled.push(message.text); return bot.send(message.peer, `re ${message.text}`, { replyTo: message.seq }) }
    const first = await connect('bot')
    // It dies after answering the second message, with that one unread and the third delivered.
    first.consume(async (message) => { await answer(first, message); if (message.text === 'two') await new Promise(() => {}) })
    for (const text of ['one', 'two', 'three']) await hal.send(direct('bot'), text)
    await hal.gets('message', ({ message }) => message.text === 're two')
    await first.gets('message', ({ message }) => message.text === 'three')
    await first.close()
    await hal.send(direct('bot'), 'four')
    const second = await connect('bot')
    second.consume((message) => answer(second, message))
    await (await connect('ida')).send(direct('bot'), 'five')
    await until(() => `all are handled: ${handled}`, () => handled.includes('four') && handled.includes('five'))
    assert.deepEqual(handled.filter((text) => text !== 'five'), ['one', 'two', 'three', 'four'])
  })

  test('the feed resumes at a stored cursor, and a user can be exported and deleted', async () => {
    const stop = new AbortController()
    let cursor
    for await (const _ of synod.events({ signal: stop.signal, onCursor(next) { cursor = next; stop.abort() } })) continue
    for (const user of ['joe', 'kim']) await synod.putUser(user)
    const { canonicalId } = await synod.asUser('joe').send({ receiverId: 'kim', messageText: 'while away' })
    await synod.asUser('kim').react(canonicalId, '👍')
    for await (const { type, data } of synod.events({ cursor })) if (type === 'message.created' && data.messageText === 'while away') break
    assert.match(await (await synod.exportUser('joe')).text(), /while away/)
    await synod.deleteUser('joe', { messages: 'erase' })
    const found = []
    for await (const { userId, state } of synod.users({ prefix: 'kim' })) found.push([userId, state])
    assert.deepEqual(found, [['kim', 'active']])
  })

  test('the process exits after close, whether connected or still connecting', async () => {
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
      const unanswered = client.send(direct('lee'), 'too late').catch((error) => error.code)
      await client.close()
      console.log(await unanswered)`
    const env = { NODE_URL: node.url, NODE_CA: node.ca.toString(), API_KEY: node.apiKey }
    assert.equal(await run(join(REPOSITORY, 'clients/typescript'), process.execPath, ['--input-type=module', '-e', script], env), 'closed\n')
  })
})
