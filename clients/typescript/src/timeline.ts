// The observable timeline of a conversation: a view of the stored messages that fetches the missing
// ones.
//
// A conversation's sequence numbers are consecutive, so a skipped number among the stored messages
// shows a gap. A snapshot contains a single range of messages without a gap. The timeline fetches
// history pages until that range fills its window.

import type { Activity } from './activity.js'
import type { CoreEvent } from './core.js'
import { HiddenRuns } from './hidden-runs.js'
import { deriveConversationId, type Peer } from './ids.js'
import { LiveQuery, type ChangeSource } from './observable.js'
import { ReadPosition } from './read-position.js'
import {
  isRelation,
  newConversation,
  nextPageToFetch,
  relationOps,
  splitAtGaps,
  toPending,
  withPendingOps,
  withPendingPins,
  type Conversation,
  type Message,
} from './records.js'
import type { Store } from './store.js'
import { replyCounts } from './thread-index.js'
import type { ThreadPage, Timeline, TimelineOptions, TimelineSnapshot } from './types.js'

/**
 * The most times that one read scans the store to skip a run of hidden messages (see
 * hidden-runs.ts). After that, the read returns what it has found so far.
 */
const SCANS_MAX = 10

export interface ViewSource extends ChangeSource {
  readonly store: Store
  readonly activity: Activity
  readonly userId: string | undefined
  request(event: CoreEvent): void
  /** Asks the cluster for a page of a thread. */
  listThread(conversation: string, root: number, after: number | null): Promise<ThreadPage>
}

function isShown(message: Message): boolean {
  return !isRelation(message) && (message.encryption !== 'keys' || message.newDevices !== undefined)
}

export function timeline(source: ViewSource, peer: Peer, options: TimelineOptions): Timeline {
  const { pageSize = 50, maxMessages = 1_000, start = 'end', hidesDeleted } = options
  const runs = new HiddenRuns()
  /**
   * The range of messages that the timeline shows.
   *
   * It consists of the newest `limit` messages before the seq `until`. `until` is computed as
   * `ahead` messages after the seq `anchor`, and is infinite while the window follows new messages.
   *
   * Once the window has been extended, it grows to keep all messages from the seq `since` on. None
   * of these counts includes the hidden messages that `runs` skips.
   */
  let window = {
    limit: Math.min(pageSize, maxMessages),
    anchor: Infinity,
    ahead: 0,
    until: Infinity,
    since: Infinity,
  }
  /**
   * The stored messages in the window, including handshakes and relations (encrypted edits and
   * reactions).
   */
  let stored: Message[] = []
  /**
   * Whether the window has jumped to another position. If so, the messages in `stored` need not
   * stay in view.
   */
  let hasJumped = false
  const position = new ReadPosition(
    (seq) => source.request({ kind: 'read', conversation: getSnapshot().conversation.id, seq }),
    (seq) => runs.advance(seq + 1, 0),
  )
  /**
   * Whether the read position is known. It is unknown until the conversation's list entry has
   * arrived.
   */
  let isPositionKnown = false
  let isEntryCurrent = false
  /**
   * Whether this timeline has seen the conversation without an unread mark. Opening a conversation
   * clears an existing mark, but a mark that is set while the conversation is open must stay.
   */
  let wasSeenUnmarked = false
  /**
   * Says when the window moves by itself to the first unread message.
   *
   * With `start: 'unread'`, the value is `always` until the caller moves the window. After that it
   * is `atEnd` or `never`. With `atEnd`, the window moves only while it is following new messages.
   */
  let seeksUnread: 'always' | 'atEnd' | 'never' = start === 'unread' ? 'always' : 'never'

  /**
   * Returns the seq before which the window ends. If the window would reach the newest message
   * (`last`), returns Infinity, so that the window follows new messages.
   */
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

  /** Like `nextPageToFetch`, but does not treat a skipped run of hidden messages as a gap. */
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

  /**
   * Chooses which messages to show while the window has gaps. Returns one range without gaps: the
   * range that the user is reading if there is one, and otherwise the newest range.
   */
  function rangeToShow(found: Message[]): Message[] {
    const ranges = splitAtGaps(found, (seq) => runs.advance(seq, 1))
    const followsEnd = window.until === Infinity && window.limit <= pageSize
    const reading = hasJumped || followsEnd ? undefined : stored.at(-1)?.seq
    return ranges.find((range) => range.some(({ seq }) => seq === reading)) ?? ranges.at(-1) ?? []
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
    // The window has no unread message, and the read position is at the window's end. This happens,
    // for example, if the window's messages are from before this user joined. Skip ahead, using the
    // unread count to estimate where the unread messages begin.
    if (isAfter && isComplete && position.seq === end)
      position.seq = Math.max(position.seq, last - unread - 2 * pageSize)
    const context = Math.max(isBefore ? stored.length : 0, Math.ceil(pageSize / 2))
    const ahead = Math.min(pageSize, maxMessages)
    hasJumped = true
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
      isCurrent,
      isKnown,
    } = await source.store.history.window(id, until, limitFor, runs.skipped)
    if (wanted !== window) return undefined
    const conversation = row ?? newConversation(id, peer)
    if (!isCurrent) source.request({ kind: 'list', request: { kind: 'entry', id } })
    if (runs.invalidate(conversation)) return read(scans)
    // The node may have skipped a backlog that is larger than the window can hold, and sent only
    // the latest seq (a head). If the user has scrolled back, keep the window at their position
    // instead of following the new messages.
    const end = (stored.at(-1)?.seq ?? Infinity) + 1
    const isLeftBehind = keptFor(row) > maxMessages && conversation.last - end > pageSize
    if (
      until === Infinity &&
      isLeftBehind &&
      (await source.store.history.firstGap(id, end, end + 1))
    ) {
      if (wanted === window) move(stored.length, end, 0, conversation.last)
      return read(scans)
    }
    const isHidden = (message: Message) =>
      !isShown(message) || (message.deleted && !!hidesDeleted?.(message, { conversation, changes }))
    const mayScan = scans < SCANS_MAX
    const chunk = (before: number) => source.store.history.chunk(id, before)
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
    isPositionKnown = isKnown
    isEntryCurrent = isCurrent
    if (isPositionKnown) {
      position.update(conversation, found, me)
      if (moveToUnread(conversation, limitFor(row), before === 0)) return read(scans)
    }
    const messages = rangeToShow(found)
    const shown = messages.filter(isShown)
    const ops = [...outbox.ops, ...relationOps(outbox.messages)]
    const unsent = outbox.messages.filter(
      ({ conversation, relation }) => conversation === id && !relation,
    )
    if (before > 0) source.request({ kind: 'fetch', conversation: id, before })
    else if (wanted.limit > pageSize) wanted.since = messages[0]?.seq ?? Infinity
    stored = messages
    hasJumped &&= before > 0
    if (before === 0) runs.prune(maxMessages, messages[0]?.seq ?? 0, until)
    const hasNewer = until !== Infinity
    const isStored = (sender: string, messageId: string) =>
      messages.some((message) => message.messageId === messageId && message.sender === sender)
    return {
      conversation: withPendingPins(conversation, ops),
      changes: changes.filter(({ after }) => after >= (conversation.clearedUpTo ?? 0)),
      hasNewer,
      loading: before > 0 || !mayScan || !isKnown,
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
  /**
   * Moves the window because the caller asked for it. The caller may be skipping unread messages,
   * so the window no longer moves back to them.
   */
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
        if (window.until === Infinity) return load()
        hasJumped = true
        moveOnRequest(pageSize, Infinity)
      } else if (!stored.some((message) => message.seq === seq)) {
        if (getSnapshot().conversation.last < seq) await load()
        hasJumped = true
        moveOnRequest(pageSize, seq, Math.ceil(pageSize / 2))
      }
      return load()
    },
    markRead() {
      const { id, read, last, markedUnread } = getSnapshot().conversation
      const seq = stored.at(-1)?.seq === last ? last : read
      if (seq > read || markedUnread) source.request({ kind: 'read', conversation: id, seq })
    },
    markSeen(first, last) {
      const me = source.userId
      const { conversation } = getSnapshot()
      if (me && isPositionKnown) position.markSeen(conversation, stored, me, first, last)
      // If the conversation was already marked as unread when it was opened, clear the mark by
      // reporting the current read position again. That does not move the cursor.
      if (!conversation.markedUnread) wasSeenUnmarked ||= isEntryCurrent
      else if (!wasSeenUnmarked)
        source.request({ kind: 'read', conversation: conversation.id, seq: conversation.read })
      return position.seq
    },
  }
}
