// Tests of channels: the core and the store with frames in a chosen order, and the whole client
// against a stubbed node.

import { create, toBinary, type MessageInitShape } from '@bufbuild/protobuf'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { Activity } from './activity.js'
import { createClient } from './client.js'
import { Core, type CoreEvent } from './core.js'
import { localProblem } from './errors.js'
import { ServerFrameSchema } from './generated/frames_pb.js'
import { deriveConversationId, fromHex, group } from './ids.js'
import {
  needsRole,
  newConversation,
  type Change,
  type Conversation,
  type Message,
} from './records.js'
import { memoryStorage } from './storage/memory.js'
import { Store } from './store.js'
import { timeline, type ViewSource } from './timeline.js'
import type { ClientFrame, ServerFrame } from './wire.js'

const news = group('news')
const ID = deriveConversationId('alice', news)

function message(seq: number, over: Partial<Message> = {}): Message {
  return {
    conversation: ID,
    seq,
    sender: 'bob',
    peer: news,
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
const range = (from: number, to: number) =>
  Array.from({ length: to - from + 1 }, (_, at) => from + at)
const messages = (from: number, to: number) => range(from, to).map((seq) => message(seq))
const listed = (over: Partial<Conversation>): Conversation => ({
  ...newConversation(ID, news),
  kind: 'channel',
  title: 'News',
  ...over,
})

/** A core and a store, connected to each other in the same way as in the engine. */
class Device {
  readonly core = new Core(() => 0.5)
  readonly store: Store
  /** The frames that no test has taken yet. */
  readonly #sent: ClientFrame[] = []
  now = 0

  constructor(readonly storage = memoryStorage()) {
    this.store = new Store(storage)
    void storage.transaction('write', (tx) => tx.put('meta', 'owner', 'alice'))
  }

  async handle(event: CoreEvent): Promise<void> {
    const actions = this.core.handle(event, this.now)
    this.#sent.push(
      ...actions.flatMap((action) => (action.type === 'sendFrame' ? action.frame : [])),
    )
    await this.store.record(
      actions.flatMap((action) => (action.type === 'record' ? action.entry : [])),
      'alice',
      '1',
    )
  }

  receive(frame: ServerFrame): Promise<void> {
    return this.handle({ kind: 'frame', frame })
  }

  async connect(last: number, lastChange = 0, read = 0): Promise<this> {
    await this.handle({ kind: 'opened', token: 't', resume: '', renewAt: Infinity })
    await this.receive({
      type: 'welcome',
      user: 'alice',
      device: '1',
      node: 1,
      resume: '',
      nodes: [],
    })
    await this.head(last, lastChange, read)
    return this
  }

  head(last: number, lastChange = 0, read = 0): Promise<void> {
    return this.receive({
      type: 'heads',
      heads: [{ conversation: ID, group: 'news', last, lastChange, read }],
    })
  }
  deliver(from: number, to = from): Promise<void> {
    return this.receive({ type: 'deliver', messages: messages(from, to) })
  }
  change(number: number, what: Change['what']): Promise<void> {
    return this.receive({
      type: 'changes',
      changes: [{ conversation: ID, number, after: 0, by: 'bob', at: 0, what }],
    })
  }

  take<Type extends ClientFrame['type']>(type: Type): Extract<ClientFrame, { type: Type }>[] {
    return this.#sent
      .splice(0)
      .filter((frame): frame is Extract<ClientFrame, { type: Type }> => frame.type === type)
  }

  /** Requests a page, and returns the function that answers the request. */
  async fetch(before: number): Promise<(page: Message[], last?: number) => Promise<void>> {
    await this.handle({ kind: 'fetch', conversation: ID, before })
    const { tag } = this.take('history')[0]!
    return (page, last = before - 1) =>
      this.receive({ type: 'page', tag, messages: page, expired: 0, last })
  }

  async post(id: string): Promise<void> {
    await this.store.outbox.enqueue({
      id,
      conversation: ID,
      peer: news,
      text: id,
      replyTo: 0,
      files: [],
      at: 0,
    })
    await this.reloadOutbox()
  }

  async reloadOutbox(): Promise<void> {
    await this.handle({ kind: 'outbox', ...(await this.store.outbox.all()) })
  }
  async row(): Promise<Conversation> {
    return (await this.store.conversations.get(ID))!
  }
  async texts(): Promise<string[]> {
    return (await this.store.history.latest(ID, 1_000)).map(({ text }) => text)
  }
}

/**
 * Opens a timeline, as a tab other than the leader does. If `log` is given, the timeline's requests
 * reach `device` and are answered from it.
 */
function openTimeline(device: Device, log?: Message[]) {
  const listeners = new Set<() => void>()
  const source: ViewSource = {
    listThread: () => Promise.reject(new Error('offline')),
    store: new Store(device.storage),
    activity: new Activity(
      () => {},
      () => {},
    ),
    userId: 'alice',
    isClosed: false,
    onChange(listener) {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
    report(error) {
      throw error
    },
    async request(event) {
      if (!log) return
      await device.handle(event)
      for (const { tag, before } of device.take('history')) {
        await device.receive({
          type: 'page',
          tag,
          messages: log.slice(0, before - 1).slice(-50),
          expired: 0,
          last: log.length,
        })
        for (const listener of [...listeners]) listener()
      }
    },
  }
  return timeline(source, news, {})
}

describe('heads', () => {
  test('a head adds the channel with its unread count, and fetches nothing', async () => {
    const device = await new Device().connect(120, 0, 100)
    expect(await device.row()).toMatchObject({
      kind: 'channel',
      peer: news,
      last: 120,
      read: 100,
      unread: 20,
      canPost: false,
    })
    expect(device.take('history')).toEqual([])
    await device.deliver(121)
    await device.head(130, 0, 105)
    expect(await device.row()).toMatchObject({ last: 130, read: 105, unread: 25 })
  })

  test('a timeline loads the newest page, pages back, and fills a gap', async () => {
    const device = await new Device().connect(120)
    await device.store.list.merge([listed({ last: 120 })])
    const log = messages(1, 120)
    const view = openTimeline(device, log)
    expect((await view.load()).messages.map(({ seq }) => seq)).toEqual(range(71, 120))
    expect((await view.loadOlder()).messages.map(({ seq }) => seq)).toEqual(range(21, 120))
    log.push(...messages(121, 201))
    await device.head(200)
    await device.deliver(201)
    expect((await view.load()).messages.map(({ seq }) => seq)).toEqual(range(21, 201))
  })

  test('an offline start shows the stored messages, and none from before a gap', async () => {
    const device = await new Device().connect(0)
    await device.deliver(1, 3)
    const shown = () =>
      new Promise((resolve) => {
        const stop = openTimeline(new Device(device.storage)).subscribe((view) => {
          stop()
          resolve(view.messages.map(({ seq }) => seq))
        })
      })
    await device.connect(9)
    expect(await shown()).toEqual([1, 2, 3])
    await device.deliver(10, 11)
    expect(await shown()).toEqual([10, 11])
  })

  test('stored messages survive a head only if it skips no change', async () => {
    const device = await new Device().connect(0)
    await device.deliver(1, 2)
    await device.change(1, { kind: 'edited', seq: 1, text: 'new' })
    await device.connect(2, 1)
    expect(await device.texts()).toEqual(['new', '2'])
    await device.connect(2, 2)
    expect([await device.texts(), (await device.row()).lastMessage]).toEqual([[], undefined])
  })

  test('a page that was requested before a head is dropped, and can be requested again at once', async () => {
    const device = await new Device().connect(2)
    const answerEarly = await device.fetch(3)
    await device.head(2, 1)
    await answerEarly(messages(1, 2))
    expect(await device.texts()).toEqual([])
    await (
      await device.fetch(3)
    )([message(1), message(2, { text: '', deleted: true })])
    expect(await device.texts()).toEqual(['1', ''])
  })

  test('a page gets the changes that overtook it', async () => {
    const device = await new Device().connect(2)
    const answer = await device.fetch(3)
    await device.change(1, { kind: 'edited', seq: 1, text: 'new' })
    await device.change(2, { kind: 'deleted', seq: 2 })
    await answer(messages(1, 2))
    expect(await device.texts()).toEqual(['new', ''])
  })

  test('the preview follows changes, and an older list does not undo them', async () => {
    const device = await new Device().connect(2)
    const list = [listed({ last: 2, lastMessage: message(2) })]
    await device.store.list.merge(list)
    await device.change(1, { kind: 'deleted', seq: 2 })
    expect((await device.row()).lastMessage).toMatchObject({ deleted: true })
    await device.head(2, 2)
    await device.store.list.merge(list)
    expect([await device.texts(), (await device.row()).lastMessage]).toEqual([[], undefined])
  })

  test('a list that lags behind a join does not remove the channel', async () => {
    const device = new Device()
    device.now = 1_000_000
    await device.connect(0)
    await device.store.list.merge([], { absent: { id: ID, at: device.now + 1_000 } })
    expect((await device.row()).left).toBe(false)
    await device.store.list.merge([], { absent: { id: ID, at: device.now + 100_000 } })
    expect((await device.row()).left).toBe(true)
  })

  test('a page with another hash chain replaces the history, and the conversation stays a channel', async () => {
    const device = await new Device().connect(0)
    await device.deliver(1, 2)
    await device.connect(3)
    await (
      await device.fetch(4)
    )([message(1), message(2, { text: 'restored', chain: 'other' }), message(3)])
    expect(await device.texts()).toEqual(['restored', '3'])
    expect(await device.row()).toMatchObject({ kind: 'channel', canPost: false, last: 3 })
  })
})

describe('confirmations', () => {
  test('messages and changes are not confirmed, and typing is not sent', async () => {
    const { core } = await new Device().connect(0)
    const change: Change = {
      conversation: ID,
      number: 1,
      after: 1,
      by: 'bob',
      at: 0,
      what: { kind: 'renamed', name: 'New' },
    }
    const events: CoreEvent[] = [
      { kind: 'frame', frame: { type: 'deliver', messages: [message(1)] } },
      { kind: 'frame', frame: { type: 'changes', changes: [change] } },
      { kind: 'typing', conversation: ID, on: true },
    ]
    expect(events.flatMap((event) => core.handle(event, 0)).map(({ type }) => type)).toEqual([
      'record',
      'record',
    ])
  })

  test('one read marker is in flight at a time, and a failed one is repeated', async () => {
    const device = await new Device().connect(9, 0, 2)
    for (const seq of [2, 3, 4, 5]) await device.handle({ kind: 'read', conversation: ID, seq })
    const first = device.take('confirm')
    expect(first).toMatchObject([{ seq: 3, read: true }])
    await device.receive({ type: 'confirmed', tag: first[0]!.tag, conversation: ID, read: 3 })
    const second = device.take('confirm')
    expect(second).toMatchObject([{ seq: 5, read: true }])
    await device.receive({
      type: 'confirmed',
      tag: second[0]!.tag,
      conversation: ID,
      read: 0,
      problem: localProblem('unavailable', '', { retryable: true }),
    })
    expect(device.take('confirm')).toEqual([])
    device.now = device.core.wakeAt
    await device.handle({ kind: 'tick' })
    expect(device.take('confirm')).toMatchObject([{ seq: 5, read: true }])
  })

  test('a read while offline is sent after the next head', async () => {
    const device = await new Device().connect(9)
    await device.handle({ kind: 'closed', code: 1006 })
    await device.handle({ kind: 'read', conversation: ID, seq: 9 })
    await device.connect(9)
    expect([device.take('confirm'), (await device.row()).unread]).toMatchObject([
      [{ seq: 9, read: true }],
      0,
    ])
  })
})

describe('posting', () => {
  test('a queued post survives a head that discards the history', async () => {
    const device = new Device()
    await device.post('mine')
    await device.connect(5, 3)
    await device.receive({
      type: 'sent',
      tag: device.take('send')[0]!.tag,
      stored: { seq: 6, at: 0, order: 1 },
    })
    expect([await device.texts(), await device.row()]).toMatchObject([
      ['mine'],
      { last: 6, nextOrder: 2 },
    ])
  })

  test('a post that a skipped change may have deleted is not stored from the outbox', async () => {
    const device = await new Device().connect(0)
    await device.post('mine')
    await device.connect(1, 1)
    await device.receive({
      type: 'sent',
      tag: device.take('send').at(-1)!.tag,
      stored: { seq: 1, at: 0, order: 1 },
    })
    expect([await device.texts(), (await device.store.outbox.all()).messages]).toEqual([[], []])
  })

  test('posting_not_allowed fails the post for good', async () => {
    const device = await new Device().connect(0)
    await device.store.conversations.saveRole(
      ID,
      { role: 'admin', name: 'News', memberCount: 2 },
      0,
    )
    await device.post('mine')
    await device.receive({
      type: 'sent',
      tag: device.take('send')[0]!.tag,
      problem: localProblem('posting_not_allowed', ''),
    })
    await device.reloadOutbox()
    await device.connect(0)
    expect(device.take('send')).toEqual([])
    expect([(await device.store.outbox.all()).messages, await device.row()]).toMatchObject([
      [{ failed: { code: 'posting_not_allowed' } }],
      { canPost: false },
    ])
  })

  test.each(['entry', 'group'])('any member may post once the %s says so', async (source) => {
    const device = await new Device().connect(0)
    // This change of role is newer than the entry or group that is fetched below.
    await device.change(1, { kind: 'role', member: 'alice', role: 1 })
    expect((await device.row()).canPost).toBe(false)
    const posting = 'members'
    if (source === 'entry') await device.store.conversations.addGroup(listed({ posting }))
    else
      await device.store.conversations.saveRole(
        ID,
        { role: 'member', name: '', memberCount: 2, posting },
        0,
      )
    expect((await device.row()).canPost).toBe(true)

    const reloaded = await new Device(device.storage).connect(3, 2)
    await reloaded.change(3, { kind: 'role', member: 'alice', role: 1 })
    expect(await reloaded.row()).toMatchObject({ role: 'member', canPost: true })
  })

  test('the role follows changes, and is fetched again after skipped ones', async () => {
    const device = await new Device().connect(0)
    expect(needsRole(await device.row())).toBe(true)
    await device.change(1, { kind: 'role', member: 'alice', role: 2 })
    await device.store.conversations.saveRole(
      ID,
      { role: 'member', name: 'News', memberCount: 2 },
      0,
    )
    expect([(await device.row()).canPost, needsRole(await device.row())]).toEqual([true, false])
    await device.head(0, 2)
    expect(needsRole(await device.row())).toBe(true)
  })
})

describe('the client', () => {
  afterEach(() => {
    vi.unstubAllGlobals()
  })

  test('a joined channel gets its name and role although the list lags, and refuses what channels lack', async () => {
    let push!: (frame: MessageInitShape<typeof ServerFrameSchema>['frame']) => void
    vi.stubGlobal(
      'WebSocket',
      class {
        onopen?: () => void
        onmessage?: (event: { data: ArrayBuffer }) => void
        constructor() {
          push = (frame) =>
            this.onmessage?.({
              data: toBinary(ServerFrameSchema, create(ServerFrameSchema, { frame })).slice()
                .buffer,
            })
          setTimeout(() => this.onopen?.())
        }
        send() {
          if (client.connection.getSnapshot().status !== 'online')
            push({ case: 'welcome', value: { user: 'alice' } })
        }
        close() {}
      },
    )
    const entry = {
      conversationId: ID,
      kind: 'channel',
      groupId: 'news',
      name: 'News',
      memberCount: 3,
      lastSequence: 4,
      lastChange: 0,
      lastActivity: '2026-01-01T00:00:00Z',
      lastMessage: null,
      unread: 4,
      read: 0,
      expiredUpTo: 0,
    }
    const batches: number[] = []
    let lookups = 0
    vi.stubGlobal('fetch', async (url: string, { body }: RequestInit) => {
      const { pathname } = new URL(url)
      if (pathname === '/v1/conversations')
        return Response.json({ conversations: [], next_after: null })
      if (pathname === `/v1/conversations/${ID}`) {
        lookups += 1
        return lookups > 2
          ? Response.json(entry)
          : Response.json({ code: 'not_a_member' }, { status: 403 })
      }
      if (pathname === '/v1/groups/news/members')
        return Response.json({ added: batches.push(JSON.parse(body as string).members.length) })
      if (pathname !== '/v1/groups/news')
        return Response.json({ code: 'not_found' }, { status: 404 })
      return Response.json({
        kind: 'channel',
        name: 'News',
        role: 'admin',
        memberCount: 3,
        members: [],
      })
    })
    const storage = memoryStorage()
    await new Store(storage).account.signIn({
      user: 'alice',
      device: '0000000000000001',
      access: 'a',
      refresh: 'r',
      renewAt: Infinity,
    })
    const client = await createClient({ url: 'https://chat.example', storage })
    const errors: Error[] = []
    client.on('error', (error) => errors.push(error))
    const eventually = (check: () => unknown) => vi.waitFor(check, { timeout: 30_000 })
    await client.conversations.load()
    push({ case: 'caughtUp', value: {} })
    push({
      case: 'channelHeads',
      value: { heads: [{ conversation: fromHex(ID), group: 'news', lastSeq: 4n }] },
    })
    await eventually(async () =>
      expect((await client.conversations.load()).conversations).toMatchObject([
        { kind: 'channel', peer: news, title: 'News', memberCount: 3, unread: 4, canPost: true },
      ]),
    )

    await client.groups.addMembers('news', range(1, 2_001).map(String))
    expect(batches).toEqual([1_000, 1_000, 1])
    await expect(client.encryption.enable(news)).rejects.toMatchObject({
      code: 'unsupported_in_channel',
    })
    client.setTyping(news)
    await eventually(() => expect(errors).toMatchObject([{ code: 'unsupported_in_channel' }]))
    await client.close()
  })
})
