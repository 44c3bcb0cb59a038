// The observable conversation list and timelines: views of the store that fetch what they lack.

import type { Activity } from './activity.js'
import type { CoreEvent } from './core.js'
import { HiddenRuns } from './hidden-runs.js'
import { deriveConversationId, type Peer } from './ids.js'
import { LiveQuery, type ChangeSource } from './observable.js'
import { ReadPosition } from './read-position.js'
import {
  afterLastGap,
  isRelation,
  newConversation,
  nextPageToFetch,
  relationOps,
  toPending,
  withPendingOps,
  type Conversation,
  type Message,
} from './records.js'
import type { Store } from './store.js'
import { replyCounts } from './thread-index.js'
import type {
  ConversationList,
  Loadable,
  ThreadPage,
  Timeline,
  TimelineOptions,
  TimelineSnapshot,
} from './types.js'

/** How often one read follows runs of hidden messages further, before it returns what it has. */
const SCANS_MAX = 10

export interface ViewSource extends ChangeSource {
  readonly store: Store
  readonly activity: Activity
  readonly userId: string | undefined
  request(event: CoreEvent): void
  /** Asks the cluster for a page of a thread. */
  listThread(conversation: string, root: number, after: number | null): Promise<ThreadPage>
}

export function conversationList(source: ViewSource): Loadable<ConversationList> {
  return new LiveQuery<ConversationList>(
    source,
    { conversations: [], pending: [], loading: true },
    async () => {
      const { store, userId } = source
      if (!userId) return { conversations: [], pending: [], loading: false }
      const isSynced = await store.isListSynced()
      const [all, { messages }] = await Promise.all([store.conversations(), store.outbox()])
      const written = new Set(messages.map((message) => message.conversation))
      const shown = all.filter(
        (row) =>
          !row.left &&
          (row.peer.kind === 'group' || row.last > 0 || row.draft || written.has(row.id)),
      )
      return {
        conversations: shown.sort((a, b) => b.at - a.at),
        pending: messages.filter(({ relation }) => !relation).map(toPending),
        loading: !isSynced,
      }
    },
  )
}

function isShown(message: Message): boolean {
  return !isRelation(message) && (message.encryption !== 'keys' || message.newDevices !== undefined)
}

export function timeline(source: ViewSource, peer: Peer, options: TimelineOptions): Timeline {
  const { pageSize = 50, maxMessages = 1_000, start = 'end', hidesDeleted } = options
  const runs = new HiddenRuns()
  /**
   * The newest `limit` messages before `until`, which is `ahead` messages after `anchor`. Once extended,
   * it grows to keep those from `since` on. No count includes the messages that `runs` skips.
   */
  let window = {
    limit: Math.min(pageSize, maxMessages),
    anchor: Infinity,
    ahead: 0,
    until: Infinity,
    since: Infinity,
  }
  /** The stored messages in the window, including handshakes and relations. */
  let stored: Message[] = []
  const position = new ReadPosition(
    (seq) => source.request({ kind: 'read', conversation: getSnapshot().conversation.id, seq }),
    (seq) => runs.advance(seq + 1, 0),
  )
  /** Until the list has arrived, a new device does not know what the user has read. */
  let isPositionKnown = false
  /** Whether the window moves to the read position: `always` until the caller moves it, then only while it follows new messages. */
  let seeksUnread: 'always' | 'atEnd' | 'never' = start === 'unread' ? 'always' : 'never'

  /** A window that would reach the newest message, which is `last`, follows new ones. */
  function endAt(anchor: number, ahead: number, last: number): number {
    const until = runs.advance(anchor, ahead)
    return until > last ? Infinity : until
  }

  function move(limit: number, anchor: number, ahead: number, last: number): void {
    const until = endAt(anchor, ahead, last)
    window = {
      limit: Math.min(limit, maxMessages),
      anchor: until === Infinity ? until : anchor,
      ahead,
      until,
      since: Infinity,
    }
  }

  /** Like `nextPageToFetch`, for which a skipped run would be a gap. */
  function pageToFetch(
    conversation: Conversation,
    found: Message[],
    limit: number,
    until: number,
  ): number {
    const bounds = {
      first: runs.indexOf(conversation.first),
      last: runs.indexOf(conversation.last + 1) - 1,
    }
    const indexed = found.map((message) => ({ ...message, seq: runs.indexOf(message.seq) }))
    const index = nextPageToFetch(
      { ...conversation, ...bounds },
      indexed,
      limit,
      runs.indexOf(until),
    )
    return index && runs.seqAt(index - 1) + 1
  }

  /** Moves the window if it lacks the first unread message, and returns whether it did. `limit` is its current size. */
  function moveToUnread(
    { last, unread }: Conversation,
    limit: number,
    isComplete: boolean,
  ): boolean {
    const end = Math.min(last, window.until - 1)
    const isBefore = runs.indexOf(position.seq + 1) < runs.indexOf(end + 1) - limit
    const isAfter = position.seq >= end && end < last
    if (start === 'unread' && seeksUnread === 'never' && !isBefore) seeksUnread = 'atEnd'
    const mustMove = { always: isBefore || isAfter, atEnd: isBefore && end === last, never: false }[
      seeksUnread
    ]
    if (!mustMove) return false
    // A whole page had nothing unread, for example from before this user joined: continue near where the count points.
    if (isAfter && isComplete && position.seq === end)
      position.seq = Math.max(position.seq, last - unread - 2 * pageSize)
    const context = Math.max(isBefore ? stored.length : 0, Math.ceil(pageSize / 2))
    const ahead = Math.min(pageSize, maxMessages)
    move(context + ahead, position.seq + 1, ahead, last)
    return true
  }

  const empty = (loading: boolean): TimelineSnapshot => ({
    conversation: newConversation(deriveConversationId(source.userId ?? '', peer), peer),
    messages: [],
    partials: [],
    pending: [],
    changes: [],
    replyCounts: {},
    firstUnread: undefined,
    typing: [],
    loading,
    hasOlder: false,
    hasNewer: false,
  })

  async function read(scans = 0): Promise<TimelineSnapshot | undefined> {
    const me = source.userId
    if (!me) return empty(false)
    const id = deriveConversationId(me, peer)
    const wanted = window
    const { until } = wanted
    const keptFor = (row?: Conversation) =>
      runs.indexOf(Math.min((row?.last ?? 0) + 1, until)) - runs.indexOf(wanted.since)
    const limitFor = (row?: Conversation) =>
      Math.max(wanted.limit, Math.min(maxMessages, keptFor(row)))
    const {
      row,
      messages: found,
      threads,
      changes,
      outbox,
      isListSynced,
    } = await source.store.window(id, until, limitFor, runs.skipped)
    if (wanted !== window) return undefined
    const conversation = row ?? newConversation(id, peer)
    if (runs.invalidate(conversation)) return read(scans)
    const isHidden = (message: Message) =>
      !isShown(message) || (message.deleted && !!hidesDeleted?.(message, { conversation, changes }))
    const mayScan = scans < SCANS_MAX
    const chunk = (before: number) => source.store.messageChunk(id, before)
    if (
      mayScan &&
      conversation.kind !== 'channel' &&
      (await runs.collect(found, { isHidden, chunk }))
    ) {
      window = { ...window, until: endAt(window.anchor, window.ahead, conversation.last) }
      if (window.until === Infinity) window.anchor = Infinity
      return read(scans + 1)
    }
    if (wanted !== window) return undefined
    const before = conversation.left ? 0 : pageToFetch(conversation, found, limitFor(row), until)
    isPositionKnown = isListSynced === true
    if (isPositionKnown) {
      position.update(conversation, found, me)
      if (moveToUnread(conversation, limitFor(row), before === 0)) return read(scans)
    }
    // Nothing but a fetch fills the gap before a channel's head, so it can last while offline.
    const messages = conversation.kind === 'channel' ? afterLastGap(found) : found
    const shown = messages.filter(isShown)
    const ops = [...outbox.ops, ...relationOps(outbox.messages)]
    const unsent = outbox.messages.filter(
      ({ conversation, relation }) => conversation === id && !relation,
    )
    if (before > 0) source.request({ kind: 'fetch', conversation: id, before })
    else if (wanted.limit > pageSize) wanted.since = messages[0]?.seq ?? Infinity
    stored = messages
    if (before === 0) runs.prune(maxMessages, messages[0]?.seq ?? 0, until)
    const hasNewer = until !== Infinity
    const isStored = (sender: string, messageId: string) =>
      messages.some((message) => message.messageId === messageId && message.sender === sender)
    return {
      conversation,
      changes,
      hasNewer,
      loading: before > 0 || !mayScan || !isListSynced,
      typing: source.activity.typing(id),
      hasOlder:
        !conversation.left &&
        runs.indexOf(messages[0]?.seq ?? 0) > runs.indexOf(conversation.first),
      replyCounts: replyCounts(threads, messages, !hasNewer && before === 0),
      firstUnread: isPositionKnown
        ? shown.find(({ seq }) => seq === position.seq + 1)?.seq
        : undefined,
      messages: shown.map((message) => withPendingOps(message, ops, me)),
      partials: hasNewer
        ? []
        : source.activity
            .partials(id)
            .filter(({ sender, messageId }) => !isStored(sender, messageId)),
      pending: hasNewer ? [] : unsent.filter((message) => !isStored(me, message.id)).map(toPending),
    }
  }

  const { subscribe, getSnapshot, load } = new LiveQuery(source, empty(true), () => read())
  /** Moves the window for the caller, who may be leaving unread messages behind. */
  const moveOnRequest = (limit: number, anchor: number, ahead = 0) => {
    seeksUnread = 'never'
    move(limit, anchor, ahead, getSnapshot().conversation.last)
  }

  return {
    subscribe,
    getSnapshot,
    load,
    loadOlder() {
      const limit = stored.length + pageSize
      if (limit > window.limit && getSnapshot().hasOlder)
        moveOnRequest(limit, stored[Math.max(1, maxMessages - pageSize)]?.seq ?? window.until)
      return load()
    },
    loadNewer() {
      const next = runs.advance((stored.at(-1)?.seq ?? 0) + 1, 0)
      if (next >= window.until) moveOnRequest(stored.length + pageSize, next, pageSize)
      return load()
    },
    async jumpTo(seq) {
      seeksUnread = 'never'
      if (seq === undefined) {
        if (window.until !== Infinity) moveOnRequest(pageSize, Infinity)
      } else if (!stored.some((message) => message.seq === seq)) {
        if (getSnapshot().conversation.last < seq) await load()
        moveOnRequest(pageSize, seq, Math.ceil(pageSize / 2))
      }
      return load()
    },
    markRead() {
      const { id, read, last } = getSnapshot().conversation
      if (last > read && stored.at(-1)?.seq === last)
        source.request({ kind: 'read', conversation: id, seq: last })
    },
    markSeen(first, last) {
      const me = source.userId
      if (me && isPositionKnown)
        position.markSeen(getSnapshot().conversation, stored, me, first, last)
      return position.seq
    },
  }
}
