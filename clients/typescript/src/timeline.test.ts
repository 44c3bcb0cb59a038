// Tests of timelines and the consumer, on a store that a fake node fills on request.

import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { Activity } from './activity.js'
import { Consumer } from './consumer.js'
import type { CoreEvent, StoreRecord } from './core.js'
import { localProblem, SynodError } from './errors.js'
import { deriveConversationId, direct } from './ids.js'
import { newConversation, nextPageToFetch, type Message } from './records.js'
import { memoryStorage } from './storage/memory.js'
import { Store } from './store.js'
import { thread } from './thread.js'
import { timeline, type ViewSource } from './timeline.js'
import type { TimelineSnapshot } from './types.js'

const bob = direct('auth0|bob')
const ID = deriveConversationId('alice', bob)

function message(seq: number, over: Partial<Message> = {}): Message {
  return {
    conversation: ID,
    seq,
    sender: bob.name,
    peer: bob,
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

/** A new device of Alice's. The cluster already has the conversation's log and her read cursor. */
class Device implements ViewSource {
  readonly store = new Store(memoryStorage())
  readonly activity = new Activity(
    () => {},
    () => this.changed(),
  )
  readonly userId = 'alice'
  readonly listeners = new Set<() => void>()
  readonly errors: unknown[] = []
  readonly requests: CoreEvent[] = []
  isClosed = false

  constructor(
    readonly log: Message[],
    public read = 0,
  ) {
    void this.store.account.signIn({
      user: 'alice',
      device: '1',
      access: 'a',
      refresh: 'r',
      renewAt: Infinity,
    })
  }

  changed(): void {
    for (const listener of [...this.listeners]) listener()
  }
  onChange(listener: () => void): () => void {
    this.listeners.add(listener)
    return () => this.listeners.delete(listener)
  }
  report(error: unknown): void {
    this.errors.push(error)
  }
  async record(entry: StoreRecord): Promise<void> {
    await this.store.record([entry], 'alice', '')
    this.changed()
  }

  request: ViewSource['request'] = (event) => {
    this.requests.push(event)
    if (event.kind === 'read')
      void this.record({ type: 'read', conversation: ID, seq: (this.read = event.seq) })
    if (event.kind !== 'fetch') return
    const page = { conversation: ID, before: event.before, expired: 0, last: this.log.length }
    void this.record({
      type: 'messages',
      messages: this.log.slice(0, event.before - 1).slice(-50),
      page,
    })
  }

  /** If this is false, the cluster does not answer requests to list a thread. */
  listsThreads = false
  listThread: ViewSource['listThread'] = async (_, root) => {
    if (!this.listsThreads) throw new Error('offline')
    return {
      messages: this.log.filter(({ seq, thread }) => seq === root || thread === root),
      next: null,
    }
  }

  async syncList(): Promise<void> {
    const unread = this.log.slice(this.read).filter(({ sender }) => sender !== 'alice').length
    await this.store.list.merge([
      {
        ...newConversation(ID, bob),
        last: this.log.length,
        lastMessage: this.log.at(-1),
        read: this.read,
        unread,
      },
    ])
    this.changed()
  }

  deliver(over: Partial<Message> = {}): Promise<void> {
    this.log.push(message(this.log.length + 1, over))
    return this.record({ type: 'messages', messages: this.log.slice(-1) })
  }
}

const logOf = (length: number) => Array.from({ length }, (_, at) => message(at + 1))
const range = ({ messages }: TimelineSnapshot) => [messages[0]?.seq, messages.at(-1)?.seq]

beforeEach(() => {
  vi.useFakeTimers()
})
afterEach(() => {
  vi.useRealTimers()
})

test('an incomplete history yields the page to fetch', () => {
  const conversation = { ...newConversation(ID, bob), last: 4 }
  const next = (seqs: number[], wanted: number, before?: number, first = 1) =>
    nextPageToFetch(
      { ...conversation, first },
      seqs.map((seq) => message(seq)),
      wanted,
      before,
    )
  expect([
    next([3, 4], 2),
    next([1, 4], 2),
    next([3, 4], 50),
    next([1, 2], 2, 3),
    next([1], 2, 3),
    next([3, 4], 50, Infinity, 3),
  ]).toEqual([0, 4, 3, 0, 3, 0])
})

test('after an old search hit and the end, scrolling up shows no message from before the gap', async () => {
  const device = new Device(logOf(911))
  await device.syncList()
  const view = timeline(device, bob, {})
  await view.load()
  expect(range(await view.jumpTo(101))).toEqual([76, 125])
  const shown: unknown[] = []
  const stop = view.subscribe((snapshot) =>
    shown.push([...range(snapshot), snapshot.messages.length]),
  )
  await view.jumpTo()
  shown.length = 0
  await view.loadOlder()
  stop()
  expect(shown).toEqual([
    [861, 911, 51],
    [812, 911, 100],
  ])
})

test('scrolling down keeps the position while a later range is stored and the gap is not', async () => {
  const device = new Device(logOf(500))
  await device.syncList()
  await device.record({ type: 'messages', messages: device.log.slice(139, 160) })
  const view = timeline(device, bob, {})
  await view.jumpTo(101)
  const starts = new Set<unknown>()
  const stop = view.subscribe((snapshot) => starts.add(range(snapshot)[0]))
  expect(range(await view.loadNewer())).toEqual([76, 175])
  stop()
  expect([...starts].every((seq) => Number(seq) <= 76)).toBe(true)
})

test('a head that skips more than the window holds leaves a scrolled timeline where it is', async () => {
  const device = new Device(logOf(200))
  await device.syncList()
  const view = timeline(device, bob, { maxMessages: 300 })
  await view.load()
  await view.loadOlder()
  device.log.push(...logOf(5_000).slice(200))
  await device.record({ type: 'heads', heads: [{ conversation: ID, last: 5_000 }], at: 0 })
  const snapshot = await view.load()
  expect([range(snapshot), snapshot.hasNewer]).toEqual([[101, 200], true])
  expect(range(await view.jumpTo())).toEqual([4_951, 5_000])
})

test('a timeline pages both ways within its bound, and holds nothing afterwards', async () => {
  const device = new Device(logOf(200))
  await device.syncList()
  const view = timeline(device, bob, { maxMessages: 120 })
  expect(range(await view.load())).toEqual([151, 200])
  expect(range(await view.loadOlder())).toEqual([101, 200])
  await device.deliver()
  expect(range(await view.load())).toEqual([101, 201])
  expect(range(await view.loadOlder())).toEqual([51, 170])
  expect(await view.jumpTo(3)).toMatchObject({ hasOlder: false, hasNewer: true })
  expect(range(await view.loadNewer())).toEqual([1, 77])
  expect(range(await view.jumpTo())).toEqual([152, 201])
  await vi.advanceTimersByTimeAsync(0)
  expect([device.listeners.size, vi.getTimerCount()]).toEqual([0, 0])
})

test('a snapshot keeps its identity until it changes, and so do its messages', async () => {
  const device = new Device(logOf(2))
  await device.syncList()
  const view = timeline(device, bob, {})
  const first = await view.load()
  expect(await view.load()).toBe(first)
  await device.store.outbox.enqueueOp({
    id: 'op',
    conversation: ID,
    seq: 2,
    kind: 'edit',
    text: 'better',
  })
  const { messages } = await view.load()
  expect(messages[0]).toBe(first.messages[0])
  expect(messages[1]?.text).toBe('better')
})

test('a stored message replaces its partial and its pending copy, and key changes are hidden', async () => {
  const device = new Device([])
  await device.syncList()
  await device.store.outbox.enqueue({
    id: 'own',
    conversation: ID,
    peer: bob,
    text: '',
    replyTo: 0,
    files: [],
    at: 1,
  })
  for (const messageId of ['m2', 'abandoned'])
    device.activity.setPartial({ conversation: ID, sender: bob.name, messageId, text: 'so far' })
  const view = timeline(device, bob, {})
  expect(await view.load()).toMatchObject({ pending: [{ status: 'queued' }], partials: [{}, {}] })
  for (const over of [{ sender: 'alice', messageId: 'own' }, {}, { encryption: 'keys' as const }])
    await device.deliver(over)
  expect(await view.load()).toMatchObject({
    messages: [{ seq: 1 }, { seq: 2 }],
    pending: [],
    partials: [{ messageId: 'abandoned' }],
  })
  await vi.advanceTimersByTimeAsync(30_000)
  expect((await view.load()).partials).toEqual([])
})

const ofKind = (device: Device, kind: CoreEvent['kind']) =>
  device.requests.filter((event) => event.kind === kind)

test('a new device waits for the list, and then starts at the first unread message', async () => {
  const device = new Device(logOf(3_000), 100)
  await device.deliver()
  const view = timeline(device, bob, { start: 'unread' })
  const loading = view.load()
  await vi.waitFor(() => expect(view.getSnapshot().messages).not.toEqual([]))
  expect(view.markSeen(1, 3_001)).toBe(0)
  await device.syncList()
  expect(await loading).toMatchObject({
    firstUnread: 101,
    hasNewer: true,
    conversation: { unread: 2_901 },
  })
  expect(range(await loading)).toEqual([51, 150])
  expect(ofKind(device, 'read')).toEqual([])
})

test('a long run of own messages after the read cursor is skipped with few fetches', async () => {
  const device = new Device(
    logOf(5_000).map((one) => (one.seq <= 4_990 ? { ...one, sender: 'alice' } : one)),
  )
  await device.syncList()
  expect(await timeline(device, bob, { start: 'unread' }).load()).toMatchObject({
    firstUnread: 4_991,
    hasNewer: false,
  })
  expect(ofKind(device, 'fetch').length).toBeLessThan(10)
})

test('a backlog does not push the first unread message out, even after an own message overtook it', async () => {
  const device = new Device(logOf(10), 10)
  await device.syncList()
  const view = timeline(device, bob, { start: 'unread' })
  expect(await view.load()).toMatchObject({ firstUnread: undefined })
  device.log.push(...logOf(500).slice(10))
  await device.deliver({ sender: 'alice' })
  expect(await view.load()).toMatchObject({
    firstUnread: 11,
    hasNewer: true,
    conversation: { unread: 490 },
  })
  await device.record({ type: 'read', conversation: ID, seq: 501 })
  expect(await view.load()).toMatchObject({ firstUnread: undefined, hasNewer: false })
})

test('only what was seen is marked read, at a bounded rate, and never across unread messages', async () => {
  const device = new Device(
    logOf(200).map((one) => (one.seq % 2 === 0 ? { ...one, sender: 'alice' } : one)),
  )
  await device.syncList()
  const view = timeline(device, bob, { start: 'unread' })
  await view.load()
  expect([
    view.markSeen(3, 9),
    view.markSeen(1, 3),
    view.markSeen(1, 5),
    view.markSeen(1, 9),
  ]).toEqual([0, 4, 6, 10])
  await vi.advanceTimersByTimeAsync(1_000)
  expect(ofKind(device, 'read')).toMatchObject([{ seq: 4 }, { seq: 10 }])
  expect(await view.load()).toMatchObject({ firstUnread: 11, conversation: { unread: 95 } })
  expect(range(await view.jumpTo(120))).toEqual([95, 144])
  expect(view.markSeen(95, 144)).toBe(10)
  expect(range(await view.jumpTo())).toEqual([151, 200])
})

test('a root counts its replies, without deleted ones and those that name a later root', async () => {
  const device = new Device([])
  await device.syncList()
  for (const over of [{}, { thread: 1 }, { thread: 1 }, { thread: 4 }, { thread: 6 }, {}])
    await device.deliver(over)
  await device.record({ type: 'messages', messages: device.log })
  const view = timeline(device, bob, {})
  expect((await view.load()).replyCounts).toEqual({ 1: 2 })
  await device.record({
    type: 'changes',
    changes: [
      {
        conversation: ID,
        number: 1,
        after: 6,
        by: bob.name,
        at: 0,
        what: { kind: 'deleted', seq: 2 },
      },
    ],
  })
  expect((await view.load()).replyCounts).toEqual({ 1: 1 })
})

test('a thread fetches only the pages with the replies that the cluster lists', async () => {
  const device = new Device(
    logOf(1_600).map((one) =>
      [20, 900, 1_500].includes(one.seq)
        ? { ...one, thread: 10 }
        : one.seq === 10
          ? { ...one, replyCount: 3 }
          : one,
    ),
  )
  device.listsThreads = true
  await device.syncList()
  expect((await timeline(device, bob, {}).jumpTo(10)).replyCounts).toEqual({ 10: 3 })
  device.requests.length = 0
  expect(await thread(device, bob, 10).load()).toMatchObject({
    root: { seq: 10 },
    replies: [{ seq: 20 }, { seq: 900 }, { seq: 1_500 }],
    hasMore: false,
  })
  expect(ofKind(device, 'fetch').length).toBeLessThan(5)
})

test('without the list, a thread fetches a bounded part of the history at a time, and has its own pending replies', async () => {
  const device = new Device(
    logOf(1_600).map((one) => ([20, 900, 1_500].includes(one.seq) ? { ...one, thread: 10 } : one)),
  )
  await device.syncList()
  await device.store.outbox.enqueue({
    id: 'own',
    conversation: ID,
    peer: bob,
    text: '',
    replyTo: 0,
    thread: 10,
    files: [],
    at: 1,
  })
  const view = thread(device, bob, 10)
  expect(await view.load()).toMatchObject({
    root: { seq: 10 },
    replies: [{ seq: 20 }, { seq: 900 }],
    pending: [{ thread: 10 }],
    hasMore: true,
  })
  expect(ofKind(device, 'fetch')).toHaveLength(20)
  expect(await view.loadMore()).toMatchObject({ replies: [{}, {}, { seq: 1_500 }], hasMore: false })
  expect((await thread(device, bob, 1_590).load()).pending).toEqual([])
})

test('a consumer with empty storage resumes at the read cursor and skips what was answered', async () => {
  const log = [
    ...logOf(120),
    message(121, { sender: 'alice', replyTo: 11 }),
    message(122, { system: true }),
    message(123, { deleted: true }),
  ]
  const device = new Device(log, 10)
  // Messages can be delivered before the conversation list arrives, and only the list has the read
  // cursor.
  await device.deliver()
  const handled: number[] = []
  new Consumer(
    device,
    () => device.syncList(),
    ({ seq }) => handled.push(seq),
  )
  await vi.waitFor(() => expect(device.read).toBe(124))
  expect(handled).toEqual([
    ...logOf(120)
      .slice(11)
      .map(({ seq }) => seq),
    124,
  ])
  await vi.waitFor(async () => expect(await device.store.history.latest(ID, 999)).toHaveLength(101))
})

test('a consumer repeats a failed message before later ones, but not a refused one', async () => {
  const device = new Device(logOf(3))
  await device.syncList()
  const failures = [new Error('flaky'), undefined, new SynodError(localProblem('blocked', ''))]
  const handled: number[] = []
  new Consumer(
    device,
    () => device.syncList(),
    ({ seq }) => {
      const failure = failures[handled.push(seq) - 1]
      if (failure) throw failure
    },
  )
  await vi.waitFor(() => expect(device.read).toBe(3), { timeout: 10_000 })
  expect(handled).toEqual([1, 1, 2, 3])
  expect(device.errors).toHaveLength(2)
})

test('a consumer waits for the delivery of a message that history shows only encrypted', async () => {
  const device = new Device([message(1), message(2, { text: '', encryption: 'before' })])
  await device.syncList()
  const handled: string[] = []
  new Consumer(
    device,
    () => device.syncList(),
    ({ text }) => handled.push(text),
  )
  await vi.waitFor(() => expect(device.read).toBeGreaterThan(0))
  await device.record({
    type: 'messages',
    messages: [message(2, { text: 'secret', encryption: 'opened' })],
  })
  await vi.waitFor(() => expect(handled).toEqual(['1', 'secret']))
})

test('a run of reactions longer than the window does not hide their target', async () => {
  const relation = { kind: 'reaction' as const, seq: 1, sender: bob.name, messageId: 'm1' }
  const device = new Device(
    [
      message(1),
      ...logOf(100)
        .slice(1)
        .map((one) => ({ ...one, relation })),
    ],
    100,
  )
  await device.record({ type: 'messages', messages: device.log })
  await device.syncList()
  const view = timeline(device, bob, { pageSize: 10, maxMessages: 20 })
  expect(range(await view.load())).toEqual([1, 1])
  for (let count = 0; count < 30; count += 1) await device.deliver()
  expect(range(await view.load())).toEqual([121, 130])
})

const reaction = {
  relation: { kind: 'reaction' as const, seq: 1, sender: bob.name, messageId: 'm1' },
}
/**
 * Returns a log with `length` consecutive messages that have the fields in `over`, and 100 ordinary
 * messages before and after them.
 */
const logWithRun = (length: number, over: Partial<Message>) => {
  return logOf(length + 200).map((one) =>
    one.seq > 100 && one.seq <= length + 100 ? { ...one, ...over } : one,
  )
}
const visible = ({ messages }: TimelineSnapshot) =>
  messages.filter(({ deleted }) => !deleted).map(({ seq }) => seq)

test.each([
  ['reactions', reaction],
  ['expired messages', { deleted: true }],
])('a window pages across a long run of %s both ways', async (_, over) => {
  const device = new Device(logWithRun(3_000, over), 3_200)
  await device.syncList()
  const options = { maxMessages: 150, hidesDeleted: () => true }
  const view = timeline(device, bob, options)
  await view.load()
  await view.loadOlder()
  expect(visible(await view.loadOlder())).toEqual(expect.arrayContaining([60, 100, 3_101, 3_200]))
  const forwards = timeline(device, bob, options)
  await forwards.jumpTo(60)
  expect(visible(await forwards.loadNewer())).toEqual(
    expect.arrayContaining([60, 100, 3_101, 3_120]),
  )
})

test('the read position passes a long run of hidden messages', async () => {
  const device = new Device(logWithRun(500, reaction), 90)
  await device.syncList()
  const view = timeline(device, bob, { start: 'unread' })
  expect((await view.load()).firstUnread).toBe(91)
  expect(view.markSeen(91, 605)).toBe(605)
})

test('a handshake in a hidden run appears once its delivery announces a device', async () => {
  const device = new Device(
    [
      message(1),
      ...logOf(40)
        .slice(1)
        .map((one) => ({ ...one, encryption: 'keys' as const })),
    ],
    40,
  )
  await device.syncList()
  const view = timeline(device, bob, {})
  expect(visible(await view.load())).toEqual([1])
  await device.record({
    type: 'messages',
    messages: [{ ...device.log[19]!, newDevices: [{ user: bob.name, device: '2' }] }],
  })
  expect(visible(await view.load())).toEqual([1, 20])
})
