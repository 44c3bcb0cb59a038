// Tests of encrypted messages in the store: relations, unreadable ranges, the backup's queue and search.

import 'fake-indexeddb/auto'
import { beforeEach, describe, expect, test } from 'vitest'
import type { StoreRecord } from './core.js'
import { localProblem } from './errors.js'
import { direct, generateId } from './ids.js'
import { deliveryState } from './receipts.js'
import { newConversation, type Message, type Relation } from './records.js'
import { search } from './search.js'
import { indexedDbStorage } from './storage/indexed-db.js'
import { Store } from './store.js'
import { parseQuery } from './tokenizer.js'
import { decodeBody, encodeBody } from './wire.js'

const ID = '0a'.repeat(16)
const peer = direct('ben')
const keys = { keyId: 'k', key: new Uint8Array(32) }
let store: Store

function stub(seq: number, over: Partial<Message> = {}): Message {
  const content = { text: '', uris: [], replyTo: 0, edits: 0, deleted: false, reactions: [] }
  return {
    conversation: ID,
    seq,
    sender: 'ben',
    peer,
    messageId: `m${seq}`,
    at: seq,
    encryption: 'before',
    ...content,
    ...over,
  }
}
function opened(seq: number, text: string, relation?: Partial<Relation>, sender = 'ben'): Message {
  const body = encodeBody({
    id: '',
    conversation: ID,
    peer,
    order: 0,
    place: 0,
    text,
    replyTo: 0,
    files: [],
    at: 0,
    tried: true,
    relation: relation && { kind: 'edit', seq: 2, sender: 'ben', messageId: 'm2', ...relation },
  })
  return stub(seq, { ...decodeBody(body), body, sender, encryption: 'opened' })
}
const record = (...entries: StoreRecord[]) => store.record(entries, 'anna', '1')
const receive = (...messages: Message[]) => record({ type: 'messages', messages })
const stored = async (seq: number) => (await store.history.latest(ID, 1, seq + 1))[0]!
const remove = (seq: number) =>
  record({
    type: 'changes',
    changes: [
      { conversation: ID, number: seq, after: 0, by: 'ben', at: 0, what: { kind: 'deleted', seq } },
    ],
  })
const list = (over = {}) =>
  store.list.merge([{ ...newConversation(ID, peer), encrypted: true, ...over }])
const seqsOf = (ids: string[]) => ids.map((id) => parseInt(id.slice(-16), 16))
const download = ({ conversation, seq, sender, messageId, body }: Message) => {
  return store.backup.addDownloads('k', 'anna', [
    { id: '', content: { conversation, seq, sender, messageId, body: body! } },
  ])
}

beforeEach(async () => {
  store = new Store(indexedDbStorage(generateId()))
  await store.account.signIn({ user: 'anna', device: '1', access: 'a', refresh: 'r', renewAt: 0 })
  await list()
  await store.backup.activate('anna', keys, 0)
})

describe('relations', () => {
  const reaction = { kind: 'reaction' as const }
  const history = [
    opened(2, 'one'),
    opened(3, 'two', {}),
    opened(4, 'three', {}),
    opened(5, '👍', reaction, 'eve'),
    opened(6, '🙏', reaction, 'eve'),
  ]

  test.each([
    [0, 1, 2, 3, 4],
    [4, 3, 2, 1, 0],
    [2, 4, 0, 1, 3],
  ])('the last one counts in the order of arrival %i %i %i %i %i', async (...order) => {
    for (const at of order) await receive(history[at]!)
    await receive(stub(2, { reactions: [{ user: 'node', text: 'forged' }] }))
    expect(await stored(2)).toMatchObject({
      text: 'three',
      reactions: [{ user: 'eve', text: '🙏' }],
    })
    expect((await store.conversations.get(ID))?.lastMessage?.text).toBe('three')
  })

  test('hostile ones are ignored', async () => {
    const target = (seq: number) => ({ ...reaction, seq, messageId: `m${seq}` })
    const { updates } = await receive(
      stub(1, { encryption: 'beginning' }),
      opened(2, 'one'),
      opened(3, 'foreign', {}, 'eve'),
      opened(4, 'misnamed', { sender: 'eve' }, 'eve'),
      opened(5, 'redirected', { messageId: 'other' }),
      opened(6, 'x'.repeat(65), reaction),
      opened(7, 'unknown', { kind: 'unknown' }),
      opened(8, 'handshake', target(1)),
      opened(9, 'relation', target(3)),
      opened(10, 'itself', target(10)),
      opened(11, 'later', target(12)),
      { ...opened(12, 'shown'), silent: true },
    )
    expect(updates).toMatchObject([
      { event: { message: { text: 'one' } } },
      { event: { message: { text: 'shown' } } },
    ])
    expect(
      (await store.history.latest(ID, 20)).filter(
        ({ edits, reactions }) => edits > 0 || reactions.length > 0,
      ),
    ).toEqual([])
  })

  test('deleting one undoes it', async () => {
    await receive(...history.slice(0, 3))
    await remove(3)
    await remove(4)
    expect(await stored(2)).toMatchObject({ text: 'one', edits: 0 })
  })

  test('deleting the target drops their plaintext, here and in the backup', async () => {
    await receive(...history.slice(0, 4))
    await remove(2)
    await receive(history[4]!)
    expect((await store.history.latest(ID, 9)).map(({ text }) => text).join('')).toBe('')
    expect([await store.backup.hasPlaintexts(), await store.backup.nextUploads()]).toEqual([
      false,
      [],
    ])
    expect(seqsOf(await store.backup.nextDeletions())).toEqual([2, 3, 4, 5, 6])
  })

  test("the cluster's list does not make them a preview or unread", async () => {
    const listed = { last: 4, unread: 3, read: 1, lastMessage: stub(4, { silent: true }) }
    await list(listed)
    await receive(...history.slice(0, 3))
    await list(listed)
    expect(await store.conversations.get(ID)).toMatchObject({
      unread: 1,
      lastMessage: { seq: 2, text: 'three' },
    })
  })

  test('an operation that encryption overtook is queued again as one', async () => {
    const conversation = '0b'.repeat(16)
    await receive(stub(2, { conversation, encryption: undefined }))
    await store.outbox.enqueueOp({ id: 'op', conversation, seq: 2, kind: 'react', text: '👍' })
    await record({ type: 'opCompleted', id: 'op', problem: localProblem('encrypted_only', '') })
    expect(await store.outbox.all()).toMatchObject({
      ops: [],
      messages: [{ id: 'op', text: '👍', relation: { kind: 'reaction', messageId: 'm2' } }],
    })
  })
})

describe('restored entries', () => {
  test('one fills only a message with its sender and id', async () => {
    for (const seq of [1, 2, 3, 4]) await download(opened(seq, 'restored'))
    expect(await store.history.latest(ID, 9)).toEqual([])
    await receive(
      stub(1),
      stub(2, { sender: 'eve' }),
      stub(3, { messageId: 'other' }),
      stub(4, { deleted: true }),
    )
    expect((await store.history.latest(ID, 9)).map(({ text }) => text)).toEqual([
      'restored',
      '',
      '',
      '',
    ])
  })

  test('expiry deletes them, and a download does not bring them back', async () => {
    await receive(opened(1, 'one'), opened(2, 'two'), opened(3, 'edit', {}), opened(4, 'kept'))
    await list({ first: 3 })
    expect(seqsOf(await store.backup.nextDeletions())).toEqual([1, 2, 3])
    await download(opened(1, 'one'))
    await receive(stub(1))
    expect([(await stored(1)).text, await store.backup.state()]).toMatchObject(['', { pending: 1 }])
  })

  test('an upload stays within the size of one request', async () => {
    await receive(...[1, 2, 3, 4, 5].map((seq) => opened(seq, 'x'.repeat(64_000))))
    expect(await store.backup.nextUploads()).toHaveLength(4)
  })
})

describe('unreadable ranges', () => {
  test('they cover undecrypted and unfetched messages after the acknowledged position', async () => {
    await receive(
      stub(3, { encryption: 'beginning' }),
      stub(6),
      opened(7, 'read'),
      stub(8, { sender: 'anna' }),
      stub(9, { encryption: 'forged' }),
    )
    await record({ type: 'read', conversation: ID, seq: 10 })
    expect(await store.history.unreadable(ID, 10, 'anna')).toEqual([
      { first: 4, last: 6 },
      { first: 9, last: 10 },
    ])
    await record({ type: 'read', conversation: ID, seq: 9, acknowledged: true })
    expect(await store.history.unreadable(ID, 10, 'anna')).toEqual([{ first: 10, last: 10 }])
  })

  test('beyond 32, the closest are merged', async () => {
    const seqs = Array.from({ length: 330 }, (_, at) => at + 1)
    await receive(
      ...seqs.map((seq) =>
        seq % 10 === 0 || seq === 12 || seq === 23
          ? stub(seq)
          : stub(seq, { encryption: 'opened' }),
      ),
    )
    const ranges = await store.history.unreadable(ID, 330, 'anna')
    expect([ranges.length, ranges[0], ranges[1]]).toEqual([
      32,
      { first: 10, last: 12 },
      { first: 20, last: 30 },
    ])
  })

  test('a sender sees them as delivered, even after a late status', async () => {
    const status = { type: 'status' as const, conversation: ID, delivered: 4 }
    await record(
      { ...status, read: 3, unreadable: [{ first: 2, last: 2 }] },
      { ...status, read: 1, unreadable: [] },
    )
    const row = (await store.conversations.get(ID))!
    expect([1, 2, 3, 4, 5].map((seq) => deliveryState(seq, row))).toEqual([
      'read',
      'delivered',
      'read',
      'delivered',
      'sent',
    ])
  })
})

test('a queued edit is dropped once its target is deleted, here or elsewhere', async () => {
  await receive(...[2, 3, 4].map((seq) => opened(seq, 'old', undefined, 'anna')))
  for (const seq of [2, 3, 4])
    await store.outbox.enqueueOp({
      id: `edit ${seq}`,
      conversation: ID,
      seq,
      kind: 'edit',
      text: 'secret',
    })
  await store.outbox.enqueueOp({ id: 'delete', conversation: ID, seq: 2, kind: 'delete', text: '' })
  await remove(3)
  expect(await store.outbox.dropObsoleteRelations()).toMatchObject(
    ['edit 3', 'edit 2'].map((id) => ({ event: { id, problem: { code: 'message_deleted' } } })),
  )
  expect((await store.outbox.all()).messages).toMatchObject([{ id: 'edit 4', order: 1 }])
  expect((await store.conversations.get(ID))?.nextOrder).toBe(2)
})

test('what finishes after signing out stores nothing', async () => {
  await store.account.clear()
  await Promise.all([
    receive(opened(2, 'secret')),
    list({ lastMessage: stub(3) }),
    store.files.put('/asset/0a', new Blob(['secret']), 0),
  ])
  const left = [
    store.history.latest(ID, 9),
    store.conversations.all(),
    store.files.get('/asset/0a'),
    store.backup.hasPlaintexts(),
  ]
  expect(await Promise.all(left)).toEqual([[], [], undefined, false])
})

describe('a hostile node', () => {
  const row = { id: ID, state: 'joined' as const, encryptedFrom: 1, members: [] }
  const recordKeys = () =>
    record({
      type: 'keys',
      update: { rows: [row], secrets: [], statuses: [], handled: [], isImported: false },
    })

  test('cannot insert plaintext through the conversation list', async () => {
    await recordKeys()
    await list({ last: 2, lastMessage: stub(2, { text: 'forged', encryption: undefined }) })
    for (const copy of [await stored(2), (await store.conversations.get(ID))?.lastMessage])
      expect(copy).toMatchObject({ text: '', encryption: 'clear' })
  })

  test('cannot insert plaintext by rewriting the history', async () => {
    await recordKeys()
    await receive(stub(2, { chain: 'one' }))
    await receive(stub(2, { chain: 'another' }))
    expect(await store.keys.conversations([ID])).toEqual([
      { ...row, state: 'outside', isRewritten: true },
    ])
  })

  test('cannot turn encryption off by rewriting the history', async () => {
    await receive(stub(2, { chain: 'one' }))
    expect(await receive(stub(2, { chain: 'another', encryption: undefined }))).toMatchObject({
      rewritten: [ID],
    })
    expect(await store.keys.requests()).toMatchObject([{ id: ID, peer }])
    expect((await store.conversations.get(ID))?.encryptionRequested).toBe(true)
  })
})

describe('search', () => {
  test.each([
    ['red fo', 'The FOX is red.', true],
    ['red fo ', 'The fox is red.', false],
    ['f', 'fox', false],
    ['ox', 'fox', false],
    ['strasse cafe lodz', 'Straße, Café, Łódź', true],
    ['上海', '去上海出差', true],
    ['上海', '海上', false],
    ['上海', '上 海', false],
    ['かたかな', 'カタカナ', true],
    ['か', 'が', false],
    ['synod ', 'Synod™', true],
    ['full', 'ｆｕｌｌ', true],
    ['كتب', 'كَتَبَ', true],
    ['"10.0.1.5"', 'at 10.0.1.5.', true],
    ['"10.0.1.5"', '10.0.5.1', false],
    ['"10.0.1.5"', '10.0.1.50', false],
    ['“c++”', 'c#', false],
    ['"red fox" he', 'hen, RED  fóx', true],
    ['"red fox"', 'fox red', false],
    ['"it\'s"', 'it’s', true],
    ['5" dis', 'disk 5', true],
  ])('%j in %j: %s', (query, text, isMatch) => {
    expect(parseQuery(query)!(text)).toBe(isMatch)
  })

  test("its pages interleave the device's matches with the cluster's, and have each once", async () => {
    const seqs = Array.from({ length: 260 }, (_, at) => 260 - at)
    const isEncrypted = (seq: number) => seq % 2 === 0 || seq < 40
    await receive(
      ...seqs
        .filter(isEncrypted)
        .reverse()
        .map((seq) => stub(seq, { text: 'needle', encryption: 'opened' })),
    )
    const rest = {
      search: async (_query: string, _me: string, before = '') => {
        const older = seqs.filter((seq) => !isEncrypted(seq) && seq < Number(before || Infinity))
        return {
          messages: older.slice(0, 50).map((seq) => stub(seq, { conversation: '0b'.repeat(16) })),
          next: older.length > 50 ? String(older[49]) : null,
          unavailable: [],
          isIndexing: false,
        }
      },
    }
    let result = await search(store, rest, 'anna', 'needle', {})
    const found = [...result.messages]
    while (result.next) {
      result = await search(store, rest, 'anna', 'needle', { after: result.next })
      found.push(...result.messages)
    }
    expect(found.map(({ seq }) => seq)).toEqual(seqs)
  })

  test("it returns the newest matches, and says when the cluster's part is incomplete", async () => {
    const plain = '0b'.repeat(16)
    await receive(
      ...Array.from({ length: 450 }, (_, at) =>
        stub(at + 1, { text: at % 5 === 0 ? 'needle' : 'hay', encryption: 'opened' }),
      ),
    )
    await receive(stub(999, { conversation: plain, text: 'needle', encryption: undefined }))
    const rest = {
      search: async () => ({
        messages: [stub(2_000, { text: 'forged needle' })],
        next: null,
        unavailable: [plain],
        isIndexing: false,
      }),
    }
    const { messages, server } = await search(store, rest, 'anna', 'needle', {})
    expect([
      server,
      messages.length,
      messages[0]?.seq,
      messages[1]?.seq,
      messages[49]?.seq,
    ]).toEqual(['incomplete', 50, 999, 446, 206])
    await expect(search(store, rest, 'anna', '…', {})).rejects.toMatchObject({ field: 'query' })
    const indexing = {
      search: async () => ({ messages: [], next: null, unavailable: [], isIndexing: true }),
    }
    expect(await search(store, indexing, 'anna', 'needle', {})).toMatchObject({
      server: 'incomplete',
      indexing: true,
    })
  })
})
