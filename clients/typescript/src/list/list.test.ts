// Tests of a whole client with a large account, against a node in memory and in virtual time.

import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { createClient, type Client } from '../client.js'
import * as connection from '../connection.js'
import { deriveConversationId, group } from '../ids.js'
import type { Change, Message } from '../records.js'
import { memoryStorage } from '../storage/memory.js'
import type { ClientStorage } from '../storage/storage.js'
import { Store } from '../store.js'
import type { ClientOptions, Loadable } from '../types.js'
import type { ClientFrame, ServerFrame } from '../wire.js'
import { EncryptedScan } from './encrypted-scan.js'

/**
 * A group's entry in the fake node's list. Each group has a number, which is also its age in
 * seconds when the test starts.
 */
interface Entry {
  conversationId: string
  groupId: string
  at: number
  lastSequence: number
  lastChange: number
  read: number
  memberCount: number
  pinned?: boolean
  archived?: boolean
  encrypted?: boolean
  /** The version that the list had when this entry last changed. */
  version: number
}

const START = Date.parse('2026-01-01T00:00:00Z')
const peerOf = (number: number) => group(`g${number}`)
const idOf = (number: number) => deriveConversationId('alice', peerOf(number))
const pass = (ms = 500) => vi.advanceTimersByTimeAsync(ms)
const refusal = (code: string, status: number) => Response.json({ code }, { status })

class ListNode {
  readonly entries = new Map<string, Entry>()
  readonly #removed = new Map<string, number>()
  #version = 1
  /** Older tokens are refused. */
  oldestToken = 0
  isOnline = true
  requests: string[] = []
  bytes = 0
  frames: ClientFrame[] = []
  /** The frames that a new connection receives before the `caughtUp` frame. */
  backlog: ServerFrame[] = []
  #connection: connection.Connection | undefined

  constructor(size: number) {
    for (let number = 0; number < size; number += 1) {
      const conversationId = idOf(number)
      this.entries.set(conversationId, {
        conversationId,
        groupId: `g${number}`,
        at: START - number * 1_000,
        lastSequence: 3,
        lastChange: 0,
        read: 3,
        memberCount: 10,
        version: 0,
      })
    }
  }

  update(number: number, fields: Partial<Entry>): void {
    Object.assign(this.entries.get(idOf(number))!, fields, { version: ++this.#version })
  }
  remove(number: number): void {
    this.entries.delete(idOf(number))
    this.#removed.set(idOf(number), ++this.#version)
  }
  /** Stores a message and delivers it. */
  post(number: number, over: Partial<Message> = {}): void {
    const entry = this.entries.get(idOf(number))!
    this.update(number, { lastSequence: entry.lastSequence + 1, at: Date.now() })
    const message = { ...messageOf(entry, entry.lastSequence), ...over }
    this.write({ type: 'deliver', messages: [message] })
  }
  change(number: number, what: Change['what']): void {
    const { conversationId: conversation, lastChange } = this.entries.get(idOf(number))!
    this.update(number, { lastChange: lastChange + 1 })
    const change = {
      conversation,
      number: lastChange + 1,
      after: 3,
      by: 'bob',
      at: Date.now(),
      what,
    }
    this.write({ type: 'changes', changes: [change] })
  }
  write(frame: ServerFrame): void {
    this.#connection?.onFrame(frame)
  }

  accept(): connection.Connection {
    if (!this.isOnline) throw new Error('the node is offline')
    return (this.#connection = {
      transport: 'websocket',
      origin: 'https://node',
      send: (frame) => this.#onFrame(frame),
      close() {},
      onFrame() {},
      onClose() {},
    })
  }
  disconnect(): void {
    this.isOnline = false
    this.#connection?.onClose(1006)
    this.#connection = undefined
  }

  #onFrame(frame: ClientFrame): void {
    if (frame.type === 'ping') return this.write({ type: 'pong', tag: frame.tag })
    this.frames.push(frame)
    if (frame.type === 'hello') {
      this.write({ type: 'welcome', user: 'alice', device: '1', node: 1, resume: '', nodes: [] })
      for (const next of this.backlog) this.write(next)
      this.write({ type: 'caughtUp' })
    } else if (frame.type === 'confirm') {
      const { tag, conversation, seq, read } = frame
      const entry = this.entries.get(conversation)!
      if (read) entry.read = seq
      this.write({ type: 'confirmed', tag, conversation, read: entry.read })
    } else if (frame.type === 'confirmChanges') {
      this.write({ type: 'changesConfirmed', tag: frame.tag })
    } else if (frame.type === 'history') {
      const entry = this.entries.get(frame.conversation)!
      const first = Math.max(1, frame.before - 50)
      const messages = Array.from({ length: frame.before - first }, (_, at) =>
        messageOf(entry, first + at),
      )
      this.write({ type: 'page', tag: frame.tag, messages, expired: 0, last: entry.lastSequence })
    }
  }

  async fetch(url: string, { body }: RequestInit): Promise<Response> {
    if (!this.isOnline) throw new TypeError('fetch failed')
    const { pathname, search, searchParams } = new URL(url)
    const response = this.#respond(pathname, searchParams, body)
    if (pathname.startsWith('/v1/conversations') || pathname.startsWith('/v1/users')) {
      this.requests.push(pathname + search)
      this.bytes += (await response.clone().text()).length
    }
    return response
  }

  #respond(path: string, query: URLSearchParams, body: unknown): Response {
    if (path === '/v1/conversations') return this.#list(query)
    if (path === '/v1/unread') {
      const counts = [...this.entries.values()].map(unreadOf).filter((count) => count > 0)
      const messages = counts.reduce((sum, count) => sum + count, 0)
      return Response.json({ messages, conversations: counts.length })
    }
    const [, , resource, id = '', action] = path.split('/')
    if (resource !== 'conversations') return refusal('not_found', 404)
    const entry = this.entries.get(id)
    if (!entry) return refusal('not_a_member', 403)
    if (!action) return Response.json(toJson(entry))
    if (action !== 'read') return refusal('not_encrypted', 404)
    entry.read = JSON.parse(body as string).sequence
    return new Response(null, { status: 204 })
  }

  #list(query: URLSearchParams): Response {
    const limit = Number(query.get('limit'))
    const all = [...this.entries.values()]
    if (query.has('since')) {
      const since = Number(query.get('since'))
      if (since < this.oldestToken) return refusal('cursor_expired', 410)
      const changed = all
        .filter(({ version }) => version > since)
        .sort((a, b) => a.version - b.version)
      const hasMore = changed.length > limit
      return Response.json({
        conversations: changed.slice(0, limit).map(toJson),
        removed: [...this.#removed].filter(([, version]) => version > since).map(([id]) => id),
        next_after: hasMore ? 'more' : null,
        token: String(hasMore ? changed[limit - 1]!.version : this.#version),
      })
    }
    const matches = (name: string, value: unknown) =>
      !query.has(name) || query.get(name) === String(Boolean(value))
    const found = all
      .filter(({ at }) => at < Number(query.get('after') ?? Infinity))
      .filter((entry) => matches('pinned', entry.pinned) && matches('archived', entry.archived))
      .filter((entry) => matches('unread', unreadOf(entry)))
      .sort((a, b) => b.at - a.at)
    return Response.json({
      conversations: found.slice(0, limit).map(toJson),
      next_after: found.length > limit ? String(found[limit - 1]!.at) : null,
      token: String(this.#version),
    })
  }
}

const unreadOf = ({ lastSequence, read }: Entry) => lastSequence - read

function toJson(entry: Entry) {
  return {
    ...entry,
    kind: 'group',
    name: entry.groupId.toUpperCase(),
    lastActivity: new Date(entry.at).toISOString(),
    unread: unreadOf(entry),
    profiles: [{ userId: 'bob', displayName: 'Bob' }],
  }
}

function messageOf({ conversationId, groupId, at }: Entry, seq: number): Message {
  return {
    conversation: conversationId,
    seq,
    sender: 'bob',
    peer: group(groupId),
    messageId: `m${seq}`,
    at,
    text: `${seq}`,
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
  }
}

let node: ListNode
let storage: ClientStorage
let client: Client
/** The number of rows that were read from the storage. */
let rowsRead = 0
const errors: Error[] = []

function countingStorage(): ClientStorage {
  const inner = memoryStorage()
  return {
    ...inner,
    transaction: (mode, body) =>
      inner.transaction(mode, (tx) =>
        body({
          ...tx,
          get(table, key) {
            rowsRead += 1
            return tx.get(table, key)
          },
          async scan(table, range, limit) {
            const rows = await tx.scan(table, range, limit)
            rowsRead += rows.length
            return rows
          },
        }),
      ),
  }
}

async function open(options: Pick<ClientOptions, 'skipBacklog'> = { skipBacklog: true }) {
  client = await createClient({ url: 'https://node', storage, ...options })
  client.on('error', (error) => errors.push(error))
  client.conversations.subscribe(() => {})
  await pass()
}

/** Starts a new device of an account with `size` groups. */
async function start(size: number, prepare = () => {}): Promise<void> {
  await client?.close()
  node = new ListNode(size)
  prepare()
  storage = countingStorage()
  const session = { user: 'alice', device: '1', access: 'a', refresh: 'r', renewAt: Infinity }
  await new Store(storage).account.signIn(session)
  await open()
}

async function whileAway(events: () => unknown): Promise<void> {
  node.disconnect()
  await pass()
  await events()
  node.requests = []
  node.bytes = 0
  node.frames = []
  node.isOnline = true
  client.reconnect()
  await pass()
}

async function settled<T>(promise: Promise<T>, ms?: number): Promise<T> {
  await pass(ms)
  return promise
}
const loaded = <T>(view: Loadable<T>) => settled(view.load())
const names = (list = client.conversations.getSnapshot()) =>
  list.conversations.map(({ peer }) => Number(peer.name.slice(1)))
const rowOf = (number: number) => new Store(storage).conversations.get(idOf(number))
const upTo = (length: number) => Array.from({ length }, (_, at) => at)
const confirmations = () =>
  node.frames.flatMap((frame) => (frame.type === 'confirm' ? [[frame.seq, frame.read]] : []))

beforeEach(() => {
  vi.useFakeTimers({ now: START + 3_600_000 })
  // Remove WebCrypto, because it runs in real time instead of virtual time. Without it the client
  // has no encryption keys, but otherwise works normally.
  vi.stubGlobal('crypto', undefined)
  vi.stubGlobal('fetch', (url: string, init: RequestInit) => node.fetch(url, init))
  vi.spyOn(connection, 'connect').mockImplementation(async () => node.accept())
})
afterEach(async () => {
  await client.close()
  vi.useRealTimers()
  vi.unstubAllGlobals()
  vi.restoreAllMocks()
  expect(errors.splice(0)).toEqual([])
})

describe('the window', () => {
  test('the first screen and a reconnect cost at most twice as much with 20,000 conversations as with 20', async () => {
    const costs: number[][] = []
    for (const size of [20, 20_000]) {
      await start(size)
      client.profiles.observe('bob').subscribe(() => {})
      await pass()
      expect(client.profiles.observe('bob').getSnapshot()?.displayName).toBe('Bob')
      const first = [node.requests.length, node.bytes]
      await whileAway(() => node.update(size - 1, { at: Date.now() }))
      expect(names()[0]).toBe(size - 1)
      costs.push([...first, node.requests.length, node.bytes])
    }
    const [small, large] = costs
    for (const [at, cost] of large!.entries()) expect(cost).toBeLessThanOrEqual(2 * small![at]!)
  })

  test('it has the old pinned conversations, grows on demand, and ends', async () => {
    await start(70, () => node.update(65, { pinned: true }))
    expect(names()).toEqual([...upTo(30), 65])
    expect(names(await settled(client.conversations.loadMore()))).toEqual([...upTo(60), 65])
    const all = await settled(client.conversations.loadMore())
    expect([names(all), all.hasMore]).toEqual([upTo(70), false])
  })

  test('filters find conversations outside it', async () => {
    await start(500, () => {
      node.update(400, { archived: true })
      node.update(450, { read: 1 })
    })
    expect(names(await loaded(client.inbox.list({ archived: true })))).toEqual([400])
    expect(names(await loaded(client.inbox.list({ unread: true })))).toEqual([450])
    expect(names()).toEqual(upTo(30))
  })

  test('an old conversation opens with its history, and leaves no hole in the list', async () => {
    await start(2_000)
    expect(await loaded(client.timeline(peerOf(1_500)))).toMatchObject({
      conversation: { title: 'G1500' },
      messages: [{ seq: 1 }, { seq: 2 }, { seq: 3 }],
    })
    expect((await settled(client.inbox.get(idOf(1_600))))?.peer).toEqual(peerOf(1_600))
    expect(await settled(client.inbox.get(idOf(2_000)))).toBeUndefined()
    expect(names(await settled(client.conversations.loadMore()))).toEqual(upTo(60))
  })

  test('a list of empty pages without an end takes a bounded number of requests', async () => {
    await start(0, () =>
      vi.spyOn(node, 'fetch').mockImplementation(async (url) => {
        const after = String(node.requests.push(url))
        return Response.json({ conversations: [], next_after: after, token: '1' })
      }),
    )
    await pass(3_000)
    expect(client.conversations.getSnapshot()).toMatchObject({ loading: false, hasMore: true })
    expect(node.requests.length).toBeLessThan(10)
  })

  test('a message reads about as few rows with 1,000 stored conversations as with 100', async () => {
    const costs: number[] = []
    for (const size of [100, 1_000]) {
      await start(size)
      const all = client.inbox.list()
      while ((await loaded(all)).hasMore) void all.loadMore()
      rowsRead = 0
      node.post(3)
      await pass()
      costs.push(rowsRead)
    }
    expect(costs[1]).toBeLessThan(1.1 * costs[0]!)
  })
})

describe('frames', () => {
  test('joins and a rename are applied without a request', async () => {
    await start(100)
    node.requests = []
    for (const at of upTo(10)) node.change(1, { kind: 'added', members: [`user${at}`] })
    node.change(1, { kind: 'removed', member: 'user0' })
    node.change(1, { kind: 'renamed', name: 'New' })
    await pass()
    expect([await rowOf(1), node.requests]).toMatchObject([{ memberCount: 19, title: 'New' }, []])
  })

  test('a message for an unknown conversation fetches its entry, and a burst shares requests', async () => {
    await start(2_000)
    node.requests = []
    node.post(1_000)
    await pass()
    expect(node.requests).toEqual([`/v1/conversations/${idOf(1_000)}`])
    expect(client.conversations.getSnapshot().conversations[0]).toMatchObject({
      title: 'G1000',
      unread: 1,
    })
    node.requests = []
    for (const at of upTo(25)) node.post(1_100 + at)
    await pass()
    expect(node.requests).toHaveLength(1)
    expect(await rowOf(1_124)).toMatchObject({ title: 'G1124', unread: 1 })
  })

  test('a pin on another device is applied, also outside the window', async () => {
    await start(100)
    for (const number of [2, 90]) {
      node.update(number, { pinned: true })
      const flags = { pinned: true, archived: false, muted: false, mentionsOnly: false }
      node.write({ type: 'listFlags', conversation: idOf(number), flags })
    }
    await pass()
    expect([(await rowOf(2))?.pinned, names().at(-1)]).toEqual([true, 90])
    node.update(90, { pinned: false })
    node.write({ type: 'listChanged' })
    await pass()
    expect(names()).toEqual(upTo(30))
  })

  test('mentions follow messages, edits, deletions and reads', async () => {
    await start(5)
    const mentions = async () => (await settled(Promise.resolve()).then(() => rowOf(1)))?.mentions
    for (const user of ['alice', 'carl', 'alice', 'alice']) node.post(1, { mentions: [user] })
    expect(await mentions()).toBe(3)
    node.change(1, { kind: 'edited', seq: 5, mentions: ['alice'] })
    expect(await mentions()).toBe(4)
    node.change(1, { kind: 'deleted', seq: 6 })
    expect(await mentions()).toBe(3)
    client.inbox.markRead({ conversation: idOf(1), seq: 5 })
    expect(await mentions()).toBe(1)
  })

  test('the unread total covers the whole account, and marking all as read clears it', async () => {
    await start(300, () => {
      for (const at of upTo(250)) node.update(50 + at, { read: 2 })
    })
    client.unread.subscribe(() => {})
    node.post(1)
    await pass(2_000)
    expect(client.unread.getSnapshot()).toMatchObject({ messages: 251, conversations: 251 })
    await settled(client.inbox.markAllRead(), 5_000)
    expect([client.unread.getSnapshot().messages, (await rowOf(1))?.unread]).toEqual([0, 0])
  })
})

describe('after an absence', () => {
  test.each([
    ['its token is valid', 0],
    ['its token has expired', Infinity],
  ])('a deleted group is gone and its message fails, if %s', async (_, oldestToken) => {
    await start(100)
    await whileAway(async () => {
      node.remove(1)
      node.oldestToken = oldestToken
      await client.enqueue(peerOf(1), 'hello')
    })
    expect(names()).not.toContain(1)
    expect(client.conversations.getSnapshot().pending).toMatchObject([
      { status: 'failed', problem: { code: 'not_a_member' } },
    ])
  })

  test('many changes are replaced by the first page, and an older entry is fetched when it is opened', async () => {
    await start(2_000)
    await loaded(client.timeline(peerOf(1_999)))
    await whileAway(() => {
      for (const at of upTo(1_000)) node.update(500 + at, { at: Date.now() - at })
      node.update(1_999, { memberCount: 7 })
    })
    expect([names(), node.requests.length]).toEqual([upTo(30).map((at) => 500 + at), 3])
    await loaded(client.timeline(peerOf(1_999)))
    expect((await rowOf(1_999))?.memberCount).toBe(7)
  })

  test('a reload asks only for changes, and confirms what was read offline', async () => {
    await start(100, () => node.update(1, { read: 1 }))
    await whileAway(async () => {
      client.inbox.markRead({ conversation: idOf(1), seq: 3 })
      await pass()
      await client.close()
      await open()
    })
    expect(node.requests).toEqual(['/v1/conversations?limit=30&since=2'])
    expect(confirmations()).toEqual([[3, true]])
  })

  test('a consumer finds the unread conversations outside the window', async () => {
    await start(200, () => {
      for (const at of upTo(100)) node.update(100 + at, { read: 2 })
    })
    const handled = new Set<string>()
    client.consume(({ conversation }) => handled.add(conversation))
    await pass(3_000)
    expect(handled.size).toBe(100)
  })
})

describe('heads', () => {
  const skipTo = (last: number) =>
    whileAway(() => {
      node.update(1, { lastSequence: last, at: Date.now() })
      node.backlog = [{ type: 'heads', heads: [{ conversation: idOf(1), last }] }]
    })

  test('a client outside a browser gets its whole backlog, unless it asks for heads', async () => {
    await start(1)
    await client.close()
    await open({})
    const hellos = node.frames.filter((frame) => frame.type === 'hello')
    expect(hellos.map(({ heads }) => heads)).toEqual([true, false])
  })

  test('nothing is confirmed across a gap until the user marks the conversation as read', async () => {
    await start(5)
    await skipTo(20_000)
    node.post(1)
    const { messages, conversation } = await loaded(client.timeline(peerOf(1)))
    expect([messages.length, conversation.unread, confirmations()]).toEqual([50, 19_998, []])
    client.inbox.markRead(messages.at(-1)!)
    await pass()
    node.post(1)
    await pass()
    expect(confirmations()).toEqual([
      [20_001, true],
      [20_002, false],
    ])
  })

  test('a gap that a timeline has filled is confirmed as delivered', async () => {
    await start(5)
    await skipTo(90)
    const view = client.timeline(peerOf(1))
    await loaded(view)
    expect(confirmations()).toEqual([])
    await settled(view.loadOlder())
    expect(confirmations()).toEqual([[90, false]])
  })

  test('an edit reaches a message before the gap', async () => {
    await start(5)
    await loaded(client.timeline(peerOf(1)))
    await skipTo(500)
    node.change(1, { kind: 'edited', seq: 2, text: 'new' })
    await pass()
    const stored = await new Store(storage).history.latest(idOf(1), 3)
    expect(stored.map(({ text }) => text)).toEqual(['1', 'new', '3'])
  })
})

test('old encrypted conversations are joined a few at a time, and once however often the page reloads', async () => {
  await start(500)
  const store = new Store(storage)
  const entries = upTo(10).map((at) => ({ id: idOf(100 + at), encrypted: at > 0 }))
  const conversations = vi.fn(async ({ after }: { after: string }) => ({
    entries: after === 'last' ? entries.slice(7) : entries.slice(0, 7),
    next: after === 'last' ? null : 'last',
    unavailable: [] as string[],
  }))
  // A shard is unavailable at first, so this is not the end of the list.
  conversations.mockResolvedValueOnce({ entries: [], next: null, unavailable: [idOf(100)] })
  const joined: number[] = []
  const run = async (ms: number) => {
    const scan = new EncryptedScan('alice', store, { page: conversations } as never, {
      isIdle: () => true,
      join: (found) => joined.push(found.length),
    })
    scan.start()
    await pass(ms)
    scan.stop()
  }
  await run(4_000)
  expect(conversations).not.toHaveBeenCalled()
  await run(60_000)
  await run(60_000)
  expect([joined, conversations.mock.calls.length]).toEqual([[4, 2, 3], 3])
})
