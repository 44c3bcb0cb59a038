// Tests against a node whose ids contradict each other, or that writes plaintext into an encrypted
// conversation.

import { create, toBinary, type MessageInitShape } from '@bufbuild/protobuf'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { Core } from './core.js'
import * as pb from './generated/frames_pb.js'
import { deriveConversationId, direct, fromHex, group } from './ids.js'
import { createNetwork } from './network-browser.js'
import { newConversation, type Change, type Message } from './records.js'
import { RestClient } from './rest.js'
import { search } from './search.js'
import { memoryStorage } from './storage/memory.js'
import { Store } from './store.js'
import { listThread } from './thread.js'
import { decode } from './wire.js'

const WITH_BEN = deriveConversationId('ann', direct('ben'))
const WITH_EVE = deriveConversationId('ann', direct('eve'))
const BEN_AND_EVE = deriveConversationId('ben', direct('eve'))
const TEAM = deriveConversationId('ann', group('team'))
const TIME = '2026-01-02T03:04:05Z'
const INVALID = { code: 'unavailable', cause: expect.any(RangeError) as unknown }

let store: Store
let rest: RestClient

const jsonMessage = (over: object = {}) => ({
  conversationId: WITH_BEN,
  sequence: 6,
  senderId: 'ben',
  receiverId: 'ann',
  messageId: 'm',
  serverTimestamp: TIME,
  messageText: 'forged',
  attachmentURI: [],
  ...over,
})
const jsonEntry = (over: object = {}) => ({
  conversationId: WITH_BEN,
  kind: 'direct',
  userId: 'ben',
  lastSequence: 6,
  lastActivity: TIME,
  ...over,
})
const message = (over: Partial<Message> = {}): Message => ({
  conversation: WITH_BEN,
  seq: 5,
  sender: 'ben',
  peer: direct('ann'),
  messageId: 'm',
  at: 1,
  text: 'real',
  uris: [],
  replyTo: 0,
  edits: 0,
  deleted: false,
  reactions: [],
  ...over,
})

function answerWith(body: object): void {
  vi.stubGlobal('fetch', () => Promise.resolve(Response.json(body)))
}
const answerWithMessage = (over?: object) =>
  answerWith({ messages: [{ payload: [jsonMessage(over)] }] })

async function fetchList(entry: object) {
  answerWith({ conversations: [jsonEntry(entry)] })
  return (await rest.list.page({}, 'ann')).entries
}

function receive(frame: MessageInitShape<typeof pb.ServerFrameSchema>['frame']) {
  return decode(toBinary(pb.ServerFrameSchema, create(pb.ServerFrameSchema, { frame })))
}

const deliver = (...messages: Message[]) =>
  store.record([{ type: 'messages', messages }], 'ann', '1')

/** Ann's conversation with Ben is encrypted, and ends with a message that she has decrypted. */
beforeEach(async () => {
  store = new Store(memoryStorage())
  await store.account.signIn({
    user: 'ann',
    device: '1',
    access: 'a',
    refresh: 'r',
    renewAt: Infinity,
  })
  await store.list.merge([{ ...newConversation(WITH_BEN, direct('ben')), encrypted: true }])
  await deliver(message({ encryption: 'opened' }))
  rest = new RestClient('https://chat.example', store.account, {
    network: createNetwork(),
    exclusively: (body) => body(),
    onSessionChanged() {},
  })
})
afterEach(() => vi.unstubAllGlobals())

test.each<[string, object]>([
  ['another user', { userId: 'eve' }],
  ['a group', { kind: 'group', userId: undefined, groupId: 'team' }],
  ['a user, as a channel', { kind: 'channel' }],
  ['a last message with another id', { lastMessage: jsonMessage({ conversationId: WITH_EVE }) }],
  [
    'the last message of another conversation',
    { lastMessage: jsonMessage({ conversationId: WITH_EVE, senderId: 'eve' }) },
  ],
  ['a last message of a third user', { lastMessage: jsonMessage({ senderId: 'eve' }) }],
  ['a last message to a group', { lastMessage: jsonMessage({ groupId: 'team' }) }],
])('an entry that names %s is refused', async (_, entry) => {
  await expect(fetchList(entry)).rejects.toMatchObject(INVALID)
})

test('a direct conversation has no other title than its user', async () => {
  expect(await fetchList({ name: 'eve' })).toMatchObject([{ title: 'ben' }])
})

test.each<[string, object]>([
  ['is plaintext', {}],
  ['has a sequence number from before the encryption', { sequence: 1 }],
  ['claims to be deleted', { deleted: true, attachmentURI: ['forged'], custom: { forged: 1 } }],
  ['claims to be encrypted', { sealed: { epoch: 1 } }],
])('an encrypted conversation shows nothing of a last message that %s', async (_, over) => {
  await store.list.merge(await fetchList({ lastMessage: jsonMessage(over) }))
  const stored = [await store.conversations.get(WITH_BEN), await store.history.latest(WITH_BEN, 10)]
  expect(JSON.stringify(stored)).not.toContain('forged')
})

test('a plaintext last message does not displace the decrypted preview', async () => {
  await store.list.merge(await fetchList({ lastMessage: jsonMessage({ sequence: 1 }) }))
  expect((await store.conversations.get(WITH_BEN))?.lastMessage?.text).toBe('real')
})

test('a change puts no text into an encrypted preview that is not stored, nor into an event', async () => {
  const row = { ...newConversation(TEAM, group('team')), encrypted: true, last: 5 }
  const sealed = message({ conversation: TEAM, text: '', encryption: 'before' })
  await store.list.merge([{ ...row, kind: 'channel', lastMessage: sealed }])
  const changes = (['edited', 'reacted'] as const).map((kind, at): Change => ({
    conversation: TEAM,
    number: at + 1,
    after: 5,
    by: 'ben',
    at: 2,
    what: { kind, seq: 5, text: 'forged' },
  }))
  const { updates } = await store.record([{ type: 'changes', changes }], 'ann', '1')
  expect(JSON.stringify([updates, await store.conversations.get(TEAM)])).not.toContain('forged')
})

test('plaintext does not replace an encrypted message that this device cannot read', async () => {
  await deliver(message({ seq: 6, text: '', encryption: 'before' }))
  await deliver(message({ seq: 6, text: 'forged' }))
  expect(await store.history.latest(WITH_BEN, 1)).toMatchObject([{ text: '' }])
})

test('history and threads are refused if they have a message of another conversation', async () => {
  answerWithMessage({ conversationId: WITH_EVE, senderId: 'eve' })
  await expect(rest.messages.history(WITH_BEN, { before: 9 }, 'ann')).rejects.toMatchObject(INVALID)
  await expect(rest.messages.thread(WITH_BEN, 1, {}, 'ann')).rejects.toMatchObject(INVALID)
})

test('the thread of an encrypted conversation has no plaintext', async () => {
  answerWithMessage()
  expect(await listThread(store, rest.messages, 'ann', WITH_BEN, 5, {})).toMatchObject({
    messages: [],
  })
})

test('a search hit is refused if its users are not those of its conversation', async () => {
  for (const conversationId of [WITH_EVE, BEN_AND_EVE]) {
    answerWithMessage({ conversationId, receiverId: 'eve' })
    await expect(rest.messages.search('forged', 'ann')).rejects.toMatchObject(INVALID)
  }
})

test('a search has no hit of a node in an encrypted conversation that the user has left', async () => {
  await store.conversations.update(WITH_BEN, { left: true })
  answerWithMessage()
  expect((await search(store, rest.messages, 'ann', 'forged', {})).messages).toEqual([])
})

test('a group is refused if it has the id of another conversation', async () => {
  answerWith({ groupId: 'team', conversationId: WITH_BEN })
  await expect(rest.people.createGroup({})).rejects.toMatchObject(INVALID)
})

test.each([
  { conversation: fromHex(WITH_EVE), sender: 'ben', receiver: 'ann' },
  { conversation: fromHex(WITH_BEN), sender: 'ben', group: 'team' },
  { conversation: fromHex(TEAM), sender: 'ben', receiver: 'ann' },
])('a frame is refused if a message has the id of another conversation (%#)', (names) => {
  const forged = { ...names, seq: 1n }
  expect(() => receive({ case: 'deliver', value: { messages: [forged] } })).toThrow(RangeError)
  expect(() => receive({ case: 'historyPage', value: { messages: [forged] } })).toThrow(RangeError)
})

test("a channel's head is refused if it has the id of another conversation", () => {
  const heads = [{ conversation: fromHex(WITH_BEN), group: 'team' }]
  expect(() => receive({ case: 'channelHeads', value: { heads } })).toThrow(RangeError)
})

test('a delivered message that claims to be deleted has no content', () => {
  const body = { text: 'forged', attachmentUris: ['forged'], custom: '{"forged":1}' }
  const state = { deleted: true, reactions: [{ user: 'ben', text: 'forged' }] }
  const messages = [{ conversation: fromHex(TEAM), seq: 1n, group: 'team', body, state }]
  expect(JSON.stringify(receive({ case: 'deliver', value: { messages } }))).not.toContain('forged')
})

test('a message or an acknowledgement with the sequence number 0 is refused', () => {
  const messages = [{ conversation: fromHex(TEAM), group: 'team' }]
  expect(() => receive({ case: 'deliver', value: { messages } })).toThrow(RangeError)
  const result = { case: 'stored' as const, value: { seq: 0n } }
  expect(() => receive({ case: 'sent', value: { result } })).toThrow(RangeError)
})

test('a message between two other users does not become a conversation with its sender', async () => {
  await deliver(message({ conversation: BEN_AND_EVE, peer: direct('eve') }))
  expect(await store.conversations.get(BEN_AND_EVE)).toBeUndefined()
})

test('a page is ignored if it has a message of another conversation', () => {
  const core = new Core(() => 0)
  const opened = { token: 't', resume: '', renewAt: Infinity, heads: false }
  core.handle({ kind: 'opened', transport: 'websocket', ...opened }, 0)
  core.handle({ kind: 'frame', frame: receive({ case: 'welcome', value: {} }) }, 0)
  const [tag] = core
    .handle({ kind: 'fetch', conversation: WITH_EVE, before: 6 }, 0)
    .flatMap((action) =>
      action.type === 'sendFrame' && action.frame.type === 'history' ? action.frame.tag : [],
    )
  const frame = { type: 'page' as const, tag: tag!, messages: [message()], expired: 0, last: 5 }
  expect(tag).toBeDefined()
  expect(core.handle({ kind: 'frame', frame }, 0).map(({ type }) => type)).not.toContain('record')
})
