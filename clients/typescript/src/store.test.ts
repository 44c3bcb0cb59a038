// Tests of the store, on each storage.

import 'fake-indexeddb/auto'
import { beforeEach, describe, expect, test } from 'vitest'
import type { StoreRecord } from './core.js'
import type { Problem } from './errors.js'
import { newConversation, type Change, type Message } from './records.js'
import { indexedDbStorage } from './storage/indexed-db.js'
import { keyValueStorage, type KeyValueStore } from './storage/key-value.js'
import { memoryStorage } from './storage/memory.js'
import type { ClientStorage } from './storage/storage.js'
import { Store, type Session } from './store.js'

const A = '0a'.repeat(16)
const bob = { kind: 'direct' as const, name: 'bob' }
const alice: Session = { user: 'alice', device: '1', access: 'a', refresh: 'r', renewAt: 0 }
const refusal: Problem = {
  code: 'too_large',
  detail: '',
  retryable: false,
  retryAfter: 0,
  unknown: false,
  expected: 0,
}

let store: Store

const write = (id: string) =>
  store.outbox.enqueue({ id, conversation: A, peer: bob, text: id, replyTo: 0, files: [], at: 1 })
const record = (...entries: StoreRecord[]) => store.record(entries, 'alice', '1')
const orders = async () =>
  (await store.outbox.all()).messages.map(({ id, order }) => `${id}${order}`)
const change = (number: number, what: Change['what']): Change => ({
  conversation: A,
  number,
  after: 1,
  by: 'bob',
  at: 1,
  what,
})
function message(seq: number, over: Partial<Message> = {}): Message {
  return {
    conversation: A,
    seq,
    sender: 'bob',
    peer: { kind: 'direct', name: 'alice' },
    messageId: `m${seq}`,
    at: seq,
    text: `${seq}`,
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    chain: `c${seq}`,
    ...over,
  }
}

let names = 0
/**
 * Each factory creates a new storage, and returns a function that opens that same storage on every
 * call.
 */
const STORAGES: Record<string, () => () => ClientStorage> = {
  IndexedDB:
    (name = `store ${(names += 1)}`) =>
    () =>
      indexedDbStorage(name),
  memory:
    (storage = memoryStorage()) =>
    () =>
      storage,
  'key-value'() {
    const items = new Map<string, string>()
    const strings: KeyValueStore = {
      getAllKeys: () => [...items.keys()],
      getItem: (key) => items.get(key),
      setItem: (key, value) => items.set(key, value),
      removeItem: (key) => items.delete(key),
    }
    return () => {
      const storage = keyValueStorage(strings)
      storage.close() // It reads the items again.
      return storage
    }
  },
}

describe.each(Object.entries(STORAGES))('%s', (_, create) => {
  let reopen: () => ClientStorage
  beforeEach(async () => {
    reopen = create()
    store = new Store(reopen())
    await store.account.signIn(alice)
  })

  test.each([{}, { encryption: 'opened', body: Uint8Array.of(1) }] as const)(
    'the reads of a delivery do not grow with its size: %j',
    async (over) => {
      let reads = 0
      const storage = reopen()
      store = new Store({
        ...storage,
        transaction: (mode, body) =>
          storage.transaction(mode, (tx) =>
            body({
              ...tx,
              get: (...args) => {
                reads += 1
                return tx.get(...args)
              },
              scan: (...args) => {
                reads += 1
                return tx.scan(...args)
              },
            }),
          ),
      })
      await record({ type: 'messages', messages: [message(1, over)] })
      const forOne = reads
      await record({
        type: 'messages',
        messages: Array.from({ length: 64 }, (_, at) => message(at + 2, over)),
      })
      expect(reads - forOne).toBeLessThanOrEqual(forOne)
      expect(await store.history.latest(A, 100)).toHaveLength(65)
    },
  )

  test('a delivery sees its own writes, and its discarding of a history', async () => {
    await record({
      type: 'messages',
      messages: [
        message(1, { edits: 1, text: 'edited' }),
        message(1),
        message(2),
        message(3, { deleted: true }),
      ],
    })
    expect(await store.history.latest(A, 9)).toMatchObject([
      { text: 'edited' },
      {},
      { deleted: true },
    ])
    await record({ type: 'messages', messages: [message(2, { chain: 'other' }), message(3)] })
    expect(await store.history.latest(A, 9)).toMatchObject([{ seq: 2 }, { seq: 3, deleted: false }])
  })

  test('tabs that write at once get different numbers without a gap', async () => {
    const other = new Store(reopen())
    const draft = (id: string) => ({
      id,
      conversation: A,
      peer: bob,
      text: id,
      replyTo: 0,
      files: [],
      at: 1,
    })
    await Promise.all([
      store.outbox.enqueue(draft('a')),
      other.outbox.enqueue(draft('b')),
      store.outbox.enqueue(draft('c')),
      other.outbox.enqueue(draft('d')),
    ])
    const { messages } = await store.outbox.all()
    expect(messages.map((one) => one.order)).toEqual([1, 2, 3, 4])
  })

  test('a stored message moves from the outbox to the history', async () => {
    await write('a')
    await record({ type: 'tried', id: 'a' }, { type: 'stored', id: 'a', seq: 7, at: 5, order: 1 })
    expect(await orders()).toEqual([])
    expect(await store.history.latest(A, 9)).toMatchObject([
      { seq: 7, sender: 'alice', messageId: 'a', text: 'a' },
    ])
    await write('b')
    expect(await orders()).toEqual(['b2'])
  })

  test('any range of a conversation can be read', async () => {
    await record({ type: 'messages', messages: [1, 2, 3, 4, 5].map((seq) => message(seq)) })
    const seqs = async (limit: number, before?: number) =>
      (await store.history.latest(A, limit, before)).map((one) => one.seq)
    expect([await seqs(2), await seqs(2, 4), await seqs(9, 3)]).toEqual([
      [4, 5],
      [2, 3],
      [1, 2],
    ])
  })

  test('leaving takes effect immediately, and the next message undoes it', async () => {
    await record({ type: 'messages', messages: [message(1)] })
    await store.conversations.update(A, { left: true })
    expect((await store.conversations.get(A))?.left).toBe(true)
    await record({ type: 'messages', messages: [message(2)] })
    expect((await store.conversations.get(A))?.left).toBe(false)
    await record({ type: 'left', conversation: A })
    expect((await store.conversations.get(A))?.left).toBe(true)
  })

  test('a refused message frees its number, and comes back as the newest', async () => {
    for (const id of ['a', 'b', 'c']) await write(id)
    await record(
      { type: 'failed', id: 'a', problem: refusal },
      { type: 'renumber', conversation: A, next: 1 },
    )
    expect((await orders()).slice(1)).toEqual(['b1', 'c2'])
    await store.outbox.retry('a')
    expect(await orders()).toEqual(['b1', 'c2', 'a3'])
  })

  test('only unattempted messages can be discarded, leaving no gap', async () => {
    for (const id of ['a', 'b', 'c']) await write(id)
    await record({ type: 'tried', id: 'a' })
    expect(await store.outbox.discard('a')).toBe(false)
    expect(await store.outbox.discard('b')).toBe(true)
    expect(await orders()).toEqual(['a1', 'c2'])
    await write('d')
    expect(await orders()).toEqual(['a1', 'c2', 'd3'])
  })

  test('the response to an unnumbered message restores the order counter', async () => {
    for (const id of ['a', 'b']) await write(id)
    await record({ type: 'unnumbered', id: 'a' })
    await record({ type: 'stored', id: 'a', seq: 9, at: 1, order: 6 })
    expect(await orders()).toEqual(['b7'])
  })

  test('a new session restarts numbering and does not resend attempted messages', async () => {
    for (const id of ['a', 'b', 'c']) await write(id)
    await record(
      { type: 'stored', id: 'a', seq: 1, at: 1, order: 1 },
      { type: 'tried', id: 'b' },
      { type: 'resume', token: 'r' },
    )
    await store.account.clearSession()
    await store.account.signIn({ ...alice, device: '2' })
    const { messages } = await store.outbox.all()
    expect(messages).toMatchObject([
      { id: 'b', failed: { unknown: true } },
      { id: 'c', order: 1 },
    ])
    expect(await store.account.resumeToken()).toBe('')
    expect(await store.history.latest(A, 9)).toHaveLength(1)
  })

  test('upload state is persisted until the upload finishes', async () => {
    const files = [{ name: 'a', type: '', size: 3 }]
    await store.outbox.enqueue({
      id: 'a',
      conversation: A,
      peer: bob,
      text: '',
      replyTo: 0,
      files,
      at: 1,
    })
    await store.outbox.saveUploadState('a', 0, { at: '/v1/uploads/1-0a', key: 'k' })
    const other = new Store(reopen())
    expect((await other.outbox.all()).messages[0]?.files).toEqual([
      { ...files[0], upload: { at: '/v1/uploads/1-0a', key: 'k' } },
    ])
    await store.files.finishUpload('a', 0, '/v1.0/asset/0a')
    expect((await other.outbox.all()).messages[0]?.files).toEqual([
      { ...files[0], uri: '/v1.0/asset/0a' },
    ])
  })

  test('signing in as another user erases the data', async () => {
    await write('a')
    await store.account.signIn({ ...alice, user: 'eve' })
    expect(await store.conversations.all()).toEqual([])
    expect((await store.outbox.all()).messages).toEqual([])
  })

  test('messages may arrive late, twice and out of order', async () => {
    await record({ type: 'messages', messages: [message(2), message(3)] })
    await record({ type: 'messages', messages: [message(1), message(2)] })
    expect((await store.history.latest(A, 2)).map((one) => one.seq)).toEqual([2, 3])
    expect(await store.conversations.get(A)).toMatchObject({ last: 3, unread: 2, peer: bob })
  })

  test('a diverged history replaces the stored one and keeps the outbox', async () => {
    await write('mine')
    await record(
      { type: 'messages', messages: [message(1), message(2), message(3)] },
      { type: 'read', conversation: A, seq: 3 },
    )
    await record({
      type: 'messages',
      messages: [message(2, { chain: 'another', text: 'restored' })],
    })
    expect(await store.history.latest(A, 9)).toMatchObject([{ seq: 2, text: 'restored' }])
    expect(await store.conversations.get(A)).toMatchObject({ last: 2, read: 0 })
    expect(await orders()).toEqual(['mine1'])
  })

  test('a page that ends before the local history resets it, but an older page does not', async () => {
    await record({ type: 'messages', messages: [message(8), message(9)] })
    await record({
      type: 'messages',
      messages: [message(7)],
      page: { conversation: A, before: 8, expired: 0, last: 9 },
    })
    expect(await store.history.latest(A, 9)).toHaveLength(3)
    await record({
      type: 'messages',
      messages: [message(4)],
      page: { conversation: A, before: 10, expired: 0, last: 4 },
    })
    expect(await store.history.latest(A, 9)).toHaveLength(1)
  })

  test('an empty page or expired messages advance the first sequence number', async () => {
    await record({ type: 'messages', messages: [message(8), message(9)] })
    await record({
      type: 'messages',
      messages: [message(7)],
      page: { conversation: A, before: 8, expired: 5, last: 9 },
    })
    expect((await store.conversations.get(A))?.first).toBe(6)
    await record({
      type: 'messages',
      messages: [],
      page: { conversation: A, before: 7, expired: 5, last: 9 },
    })
    expect((await store.conversations.get(A))?.first).toBe(7)
  })

  test('a member who is added again has no gap that can never be filled', async () => {
    await record({ type: 'messages', messages: [message(1), message(2), message(9)] })
    await record({
      type: 'messages',
      messages: [],
      page: { conversation: A, before: 9, expired: 0, last: 9 },
    })
    expect((await store.history.latest(A, 9)).map(({ seq }) => seq)).toEqual([9])
  })

  test('expired messages are deleted when the list or a page reports them', async () => {
    await record({ type: 'messages', messages: [1, 2, 3, 4, 5].map((seq) => message(seq)) })
    const row = (await store.conversations.get(A))!
    await store.list.merge([{ ...row, first: 3 }])
    expect((await store.history.latest(A, 9)).map((one) => one.seq)).toEqual([3, 4, 5])
    await record({
      type: 'messages',
      messages: [message(5)],
      page: { conversation: A, before: 6, expired: 4, last: 5 },
    })
    expect((await store.history.latest(A, 9)).map((one) => one.seq)).toEqual([5])
    const { lastMessage: _, ...all } = row
    await store.list.merge([{ ...all, first: 6 }])
    expect(await store.history.latest(A, 9)).toEqual([])
    expect((await store.conversations.get(A))?.lastMessage).toBeUndefined()
  })

  test('a list that was read before a reaction does not undo it', async () => {
    await record({ type: 'messages', messages: [message(1)] })
    const listed = (await store.conversations.get(A))!
    await record({ type: 'changes', changes: [change(1, { kind: 'reacted', seq: 1, text: '+1' })] })
    await store.list.merge([listed])
    expect((await store.history.latest(A, 9))[0]?.reactions).toEqual([{ user: 'bob', text: '+1' }])
  })

  test('a list that lags too far to be updated does not store its last message', async () => {
    await store.list.merge([{ ...newConversation(A, bob), last: 1 }])
    await record({ type: 'changes', changes: [change(2, { kind: 'deleted', seq: 1 })] })
    await store.list.merge([{ ...newConversation(A, bob), last: 1, lastMessage: message(1) }])
    expect(await store.history.latest(A, 9)).toEqual([])
    expect((await store.conversations.get(A))?.lastMessage).toBeUndefined()
  })

  test('the first list gets the changes that overtook it', async () => {
    await record({
      type: 'changes',
      changes: [
        change(1, { kind: 'edited', seq: 1, text: 'listed' }),
        change(2, { kind: 'edited', seq: 1, text: 'new' }),
      ],
    })
    await store.list.merge([
      {
        ...newConversation(A, bob),
        last: 1,
        changes: 1,
        lastMessage: message(1, { text: 'listed', edits: 1 }),
      },
    ])
    expect(await store.history.latest(A, 9)).toMatchObject([{ text: 'new', edits: 2 }])
    expect((await store.conversations.get(A))?.lastMessage?.text).toBe('new')
  })

  test('the first list gets a deletion that follows a change which it lacks', async () => {
    await record({ type: 'changes', changes: [change(2, { kind: 'deleted', seq: 1 })] })
    await store.list.merge([{ ...newConversation(A, bob), last: 1, lastMessage: message(1) }])
    expect(await store.conversations.get(A)).toMatchObject({
      changes: 0,
      lastMessage: { deleted: true, text: '' },
    })
  })

  test('a sent message gets the changes that overtook its acknowledgement, even after a reload, but none from before a restore', async () => {
    for (const id of ['a', 'b']) await write(id)
    await record({
      type: 'changes',
      changes: [change(1, { kind: 'deleted', seq: 1 }), change(2, { kind: 'deleted', seq: 2 })],
    })
    store = new Store(reopen())
    await record(
      { type: 'stored', id: 'a', seq: 1, at: 1, order: 1 },
      { type: 'stored', id: 'b', seq: 2, at: 9, order: 2 },
    )
    expect(await store.history.latest(A, 9)).toMatchObject([
      { deleted: true, text: '' },
      { deleted: false, text: 'b' },
    ])
  })

  test('changes are not kept once the outbox is empty', async () => {
    await write('a')
    await record(
      { type: 'changes', changes: [change(1, { kind: 'deleted', seq: 2 })] },
      { type: 'stored', id: 'a', seq: 1, at: 1, order: 1 },
    )
    await write('b')
    await record({ type: 'stored', id: 'b', seq: 2, at: 1, order: 2 })
    expect(await store.history.latest(A, 9)).toMatchObject([{ text: 'a' }, { text: 'b' }])
  })

  test('a late acknowledgement does not undo a reaction', async () => {
    await write('a')
    await record({
      type: 'messages',
      messages: [
        message(1, { sender: 'alice', messageId: 'a', reactions: [{ user: 'bob', text: '+1' }] }),
      ],
    })
    await record({ type: 'stored', id: 'a', seq: 1, at: 1, order: 1 })
    expect((await store.history.latest(A, 9))[0]?.reactions).toEqual([{ user: 'bob', text: '+1' }])
  })

  test('a page gets the changes that overtook it, except for an edit of an encrypted message', async () => {
    await record({ type: 'messages', messages: [message(3)] })
    const changes = [
      change(1, { kind: 'deleted', seq: 1 }),
      change(2, { kind: 'edited', seq: 2, text: 'new' }),
      change(3, { kind: 'reacted', seq: 3, text: '+1' }),
      change(4, { kind: 'edited', seq: 4, text: 'forged' }),
    ]
    const messages = [message(1), message(2), message(3), message(4, { encryption: 'opened' })]
    await record(
      { type: 'changes', changes },
      {
        type: 'messages',
        messages,
        page: { conversation: A, before: 5, expired: 0, last: 4, changes },
      },
    )
    expect(await store.history.latest(A, 9)).toMatchObject([
      { deleted: true },
      { text: 'new' },
      { reactions: [{ text: '+1' }] },
      { text: '4' },
    ])
  })

  test('a redelivered change does not undo a later one in a page', async () => {
    const added = change(1, { kind: 'reacted', seq: 1, text: '+1' })
    const removed = change(2, { kind: 'reacted', seq: 1, text: '' })
    await record(
      { type: 'messages', messages: [message(2)] },
      { type: 'changes', changes: [added, removed, added] },
    )
    await record({
      type: 'messages',
      messages: [message(1)],
      page: { conversation: A, before: 2, expired: 0, last: 2, changes: [added] },
    })
    expect((await store.history.latest(A, 9))[0]?.reactions).toEqual([])
  })

  test('a change is applied once, including to the list preview', async () => {
    await record({ type: 'messages', messages: [message(1)] })
    const edited: StoreRecord = {
      type: 'changes',
      changes: [
        {
          conversation: A,
          number: 1,
          after: 1,
          by: 'bob',
          at: 1,
          what: { kind: 'edited', seq: 1, text: 'new' },
        },
      ],
    }
    await record(edited, edited)
    expect(await store.history.latest(A, 9)).toMatchObject([{ text: 'new', edits: 1 }])
    expect((await store.conversations.get(A))?.lastMessage?.text).toBe('new')
  })

  test('a ciphertext is kept until it is acknowledged or refused for its keys', async () => {
    const sealed = { epoch: 1, message: Uint8Array.of(1, 2) }
    await write('a')
    await record({ type: 'tried', id: 'a' }, { type: 'encrypted', id: 'a', sealed })
    expect((await store.outbox.all()).messages).toMatchObject([{ tried: true, sealed }])
    await record({ type: 'ciphertextRefused', id: 'a', conversation: A, problem: refusal })
    const [again] = (await store.outbox.all()).messages
    expect(again).toMatchObject({ id: 'a', order: 1, tried: false })
    expect(again).not.toHaveProperty('sealed')
  })

  test('a decrypted message is not overwritten by later copies', async () => {
    const opened = message(2, { text: 'secret', encryption: 'opened', chain: '' })
    await record({ type: 'messages', messages: [opened] })
    await record({ type: 'messages', messages: [message(2, { text: '', encryption: 'before' })] })
    await record({ type: 'messages', messages: [message(2, { text: 'something else' })] })
    expect(await store.history.latest(A, 9)).toMatchObject([
      { text: 'secret', encryption: 'opened' },
    ])
    expect((await store.conversations.get(A))?.lastMessage).toMatchObject({ text: 'secret' })
  })

  test('a conversation loses its keys with its history and with the session, and stays encrypted', async () => {
    const row = { id: A, state: 'joined' as const, encryptedFrom: 1, members: [] }
    const status = {
      ...row,
      canSend: true,
      hasGivenUp: false,
      refusal: undefined,
      pausedBy: [],
      warnings: [],
    }
    const update = { rows: [row], statuses: [status], secrets: [], handled: [], isImported: false }
    await record({ type: 'messages', messages: [message(1)] }, { type: 'keys', update })
    expect((await store.conversations.get(A))?.encrypted).toBe(true)
    expect(
      await record({ type: 'messages', messages: [message(1, { chain: 'another' })] }),
    ).toMatchObject({ rewritten: [A] })
    expect(await store.keys.conversations([A])).toEqual([
      { ...row, state: 'outside', isRewritten: true },
    ])
    await record({ type: 'keys', update })
    await store.encryptionRequests.add(A, bob)
    await store.account.signIn({ ...alice, device: '2' })
    expect(await store.keys.conversations([A])).toEqual([{ ...row, state: 'outside' }])
    // The request to encrypt belongs to the user, so it survives a sign-in as another device.
    expect(await store.keys.requests()).toMatchObject([{ id: A, peer: bob }])
  })

  test('a failed transaction leaves nothing behind, and values are copies', async () => {
    const storage = reopen()
    const value = { count: 1 }
    await storage.transaction('write', async (tx) => {
      for (const key of ['a', 'b', 'c']) await tx.put('files', key, value)
    })
    value.count = 2
    await expect(
      storage.transaction('write', async (tx) => {
        await tx.put('files', 'a', value)
        await tx.delete('files', { from: 'b', to: 'z' })
        await tx.put('files', 'd', value)
        throw new Error('undo')
      }),
    ).rejects.toThrow('undo')
    expect(
      await storage.transaction('read', (tx) => tx.scan('files', { from: '', to: 'z' })),
    ).toEqual([{ count: 1 }, { count: 1 }, { count: 1 }])
  })

  test('a delivery is an event once, even if the list stored it first; history and own sends are none', async () => {
    const events = async (entry: StoreRecord) =>
      (await record(entry)).updates.flatMap(({ type, event }) =>
        type === 'message' ? [event.message.seq] : [],
      )
    await store.list.merge([{ ...newConversation(A, bob), last: 3, lastMessage: message(3) }])
    expect(
      await events({
        type: 'messages',
        messages: [message(1)],
        page: { conversation: A, before: 2, expired: 0, last: 3 },
      }),
    ).toEqual([])
    expect(await events({ type: 'messages', messages: [message(2), message(3)] })).toEqual([2, 3])
    const own = (seq: number, device: string) =>
      message(seq, { sender: 'alice', peer: bob, device })
    expect(
      await events({ type: 'messages', messages: [message(3), own(4, '1'), own(5, '2')] }),
    ).toEqual([5])
    expect((await store.history.latest(A, 9)).map(({ peer }) => peer.name)).toEqual(
      Array(5).fill('bob'),
    )
  })

  test('queueing a pending message again has no effect, and its id serves no other', async () => {
    await write('a')
    await write('a')
    await expect(
      store.outbox.enqueue({
        id: 'a',
        conversation: A,
        peer: bob,
        text: 'other',
        replyTo: 0,
        files: [],
        at: 1,
      }),
    ).rejects.toMatchObject({ field: 'messageId' })
    expect(await orders()).toEqual(['a1'])
  })
})
