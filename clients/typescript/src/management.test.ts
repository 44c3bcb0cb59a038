// Tests of roles, retention, invitations and an admin's deletions, on a store in memory.

import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { localProblem, SynodError } from './errors.js'
import { ExpiryTimer } from './expiry.js'
import { deriveConversationId, group } from './ids.js'
import { Invitations } from './invitations.js'
import { newConversation, type Change, type Conversation, type Message } from './records.js'
import { memoryStorage } from './storage/memory.js'
import { Store } from './store.js'

const team = group('team')
const ID = deriveConversationId('alice', team)
const listed = (over: Partial<Conversation> = {}): Conversation => ({
  ...newConversation(ID, team),
  ...over,
})
function message(seq: number, over: Partial<Message> = {}): Message {
  return {
    conversation: ID,
    seq,
    sender: 'bob',
    peer: team,
    messageId: `m${seq}`,
    at: seq,
    text: `${seq}`,
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    ...over,
  }
}

let store: Store
const row = async () => (await store.conversations.get(ID))!
const deliver = (...messages: Message[]) =>
  store.record([{ type: 'messages', messages }], 'alice', '1')
function change(number: number, what: Change['what'], by = 'carol') {
  return store.record(
    [{ type: 'changes', changes: [{ conversation: ID, number, after: 0, by, at: 0, what }] }],
    'alice',
    '1',
  )
}

beforeEach(async () => {
  store = new Store(memoryStorage())
  await store.account.signIn({
    user: 'alice',
    device: '1',
    access: 'a',
    refresh: 'r',
    renewAt: Infinity,
  })
  await store.list.merge([listed()])
})
afterEach(() => {
  vi.useRealTimers()
})

test('the role in a group follows its changes, outlasts an older fetch, and ends with the membership', async () => {
  await store.conversations.saveRole(ID, { role: 'member', name: 'Team', memberCount: 3 }, 0)
  expect(await row()).toMatchObject({ role: 'member', canPost: true })
  await change(1, { kind: 'role', member: 'alice', role: 2 })
  await change(2, { kind: 'role', member: 'bob', role: 3 })
  await store.conversations.saveRole(ID, { role: 'member', name: 'Team', memberCount: 3 }, 0)
  expect((await row()).role).toBe('admin')
  await store.record([{ type: 'left', conversation: ID }], 'alice', '1')
  expect((await row()).role).toBeUndefined()
})

test("a deletion names the admin, also if a copy showed it first, but not the message's sender", async () => {
  await deliver(message(1), message(2), message(3, { deleted: true, text: '' }))
  await change(1, { kind: 'deleted', seq: 1 })
  await change(2, { kind: 'deleted', seq: 2 }, 'bob')
  await change(3, { kind: 'deleted', seq: 3 })
  await deliver(message(1, { deleted: true, text: '' }))
  expect((await store.history.latest(ID, 9)).map(({ deletedBy }) => deletedBy)).toEqual([
    'carol',
    undefined,
    'carol',
  ])
})

describe('retention', () => {
  test('a list that predates a change does not undo it', async () => {
    await change(1, { kind: 'retention', seconds: 60 })
    await store.list.merge([listed()])
    expect((await row()).retention).toBe(60)
    await store.list.merge([listed({ changes: 2 })])
    expect((await row()).retention).toBeUndefined()
  })

  test('the cached files of expired and deleted messages are removed', async () => {
    const uris = ['/asset/1#key=a', '/asset/2', '/asset/3']
    await deliver(...uris.map((uri, at) => message(at + 1, { uris: [uri] })))
    for (const uri of uris) await store.files.put(uri, new Blob(['x']), 0)
    await store.list.merge([listed({ first: 2, last: 3 })])
    await change(1, { kind: 'deleted', seq: 2 })
    expect(
      await Promise.all(uris.map(async (uri) => (await store.files.get(uri)) !== undefined)),
    ).toEqual([false, false, true])
  })

  test('the list is fetched only for a group that has messages to expire, at the interval of its period', async () => {
    vi.useFakeTimers()
    const empty = listed({ retention: 1, first: 5, last: 4 })
    const direct = listed({ retention: 1, last: 4, peer: { kind: 'direct', name: 'bob' } })
    const rows = [empty, direct, listed({ retention: 3_600, last: 1 })]
    const fetchList = vi.fn(() => timer.onListFetched(rows))
    const timer: ExpiryTimer = new ExpiryTimer(async () => rows, fetchList)
    timer.onListFetched(rows)
    await vi.advanceTimersByTimeAsync(150_000)
    expect(fetchList).toHaveBeenCalledTimes(2)
    timer.onRetentionChanged()
    await vi.advanceTimersByTimeAsync(30_000)
    expect(fetchList).toHaveBeenCalledTimes(5)
    timer.stop()
    expect(vi.getTimerCount()).toBe(0)
  })
})

describe('invitations', () => {
  const token = (payload: string) => `${payload}.${'s'.repeat(86)}`
  const call = vi.fn()
  const invitations = () => new Invitations({ call }, store, async () => {})
  beforeEach(() => {
    call.mockReset().mockResolvedValue(undefined)
  })

  test('a device lists its own invitations to a group until they expire or are revoked', async () => {
    for (const [groupId, payload, year] of [
      ['team', 'a', 2999],
      ['team', 'b', 2999],
      ['team', 'c', 2001],
      ['other', 'd', 2999],
    ] as const) {
      call.mockResolvedValueOnce({ token: token(payload), expiresAt: `${year}-01-01T00:00:00Z` })
      await invitations().create(groupId)
    }
    const tokens = async () => (await invitations().list('team')).map((one) => one.token)
    call.mockRejectedValueOnce(new SynodError(localProblem('unavailable', '')))
    await expect(invitations().revoke(token('a'))).rejects.toMatchObject({ code: 'unavailable' })
    expect(await tokens()).toEqual([token('b'), token('a')])
    await invitations().revoke(token('a'))
    expect(await tokens()).toEqual([token('b')])
  })

  test('a malformed token causes no request', async () => {
    for (const hostile of [
      '',
      '..',
      '../sessions/current',
      `../${token('a')}`,
      `${token('a')}?x`,
    ]) {
      for (const method of ['preview', 'accept', 'revoke'] as const) {
        await expect(invitations()[method](hostile)).rejects.toMatchObject({
          code: 'no_such_invitation',
        })
      }
    }
    expect(call).not.toHaveBeenCalled()
  })
})
