// The observable windows on the conversation list, and the unread total. Both are views that read
// the store and request any data that it lacks.

import { invalid } from '../errors.js'
import { LiveQuery } from '../observable.js'
import { toPending } from '../records.js'
import type { ViewSource } from '../timeline.js'
import type {
  ConversationFilter,
  ConversationList,
  ConversationWindow,
  Loadable,
  UnreadSnapshot,
} from '../types.js'
import { FILTER_FIELDS, filterQuery, hasDraft } from './keys.js'
import { cursorOf, isCurrent, isLoaded, LIST_PAGE_SIZE, type ListState } from './state.js'

/**
 * How many rows a window may be short of its limit. If it lacks more than this, another page is
 * requested to fill it.
 */
const SHORTFALL_MAX = LIST_PAGE_SIZE / 3
/**
 * The most extra pages that one load may fetch, beyond the number that it would need if every page
 * were full. Extra pages are needed because filtered pages can be short.
 */
const EXTRA_PAGES_MAX = 4
/**
 * A window also shows pinned conversations that are older than the end of the window. This is the
 * maximum number of them.
 */
const PINNED_MAX = 100
/**
 * The filter that fetches all pinned conversations. Every window uses it, so windows with different
 * filters share one request.
 */
const ALL_PINNED = { pinned: true }

export function conversationWindow(
  source: ViewSource,
  { ...filter }: ConversationFilter,
): ConversationWindow {
  for (const field of FILTER_FIELDS)
    if (filter[field] !== undefined && typeof filter[field] !== 'boolean')
      throw invalid(field, 'must be a boolean')
  if (filter.tag !== undefined && (typeof filter.tag !== 'string' || !filter.tag))
    throw invalid('tag', 'must be a string that is not empty')
  const hasPinned = filter.pinned === undefined && !filter.unread && !filter.archived
  const pinned = hasPinned ? { ...filter, pinned: true } : undefined
  let limit = LIST_PAGE_SIZE
  let owner: string | undefined
  let generation = 0
  /**
   * The activity time of the oldest conversation that the window has shown.
   *
   * While the list is being loaded again from its first page (a new generation), the window keeps
   * showing conversations back to this time.
   */
  let shownFloor = Infinity
  /** The pages that were requested since the last `loadMore`. */
  const requested = new Set<string>()

  /** Requests the next page of a filter if there is one, and returns whether it did. */
  function requestPage(list: ListState, filter: ConversationFilter): boolean {
    const { after, pages } = cursorOf(list, filter)
    const name = `${filterQuery(filter)} ${pages}`
    const mayRequest =
      requested.has(name) || requested.size < limit / LIST_PAGE_SIZE + EXTRA_PAGES_MAX
    if (after === null || !mayRequest) return false
    requested.add(name)
    source.request({ kind: 'list', request: { kind: 'page', filter, page: pages } })
    return true
  }

  async function read(): Promise<ConversationList | undefined> {
    const { store, userId } = source
    if (userId !== owner) {
      if (owner !== undefined) limit = LIST_PAGE_SIZE
      owner = userId
      shownFloor = Infinity
      requested.clear()
    }
    if (!userId) return { conversations: [], pending: [], loading: false, hasMore: false }
    const wanted = limit
    const { list, rows, pinnedRows, outbox } = await store.list.window({
      filter,
      limit: wanted + 1,
      since: shownFloor,
      pinned: pinned && { filter: pinned, limit: PINNED_MAX },
    })
    if (wanted !== limit || userId !== source.userId) return undefined
    if (list.generation !== generation) requested.clear()
    generation = list.generation
    const { floor, after } = cursorOf(list, filter)
    const covered = rows.filter(({ at }) => at >= floor)
    const isReady = isLoaded(list)
    const isFetchingPinned =
      isReady &&
      pinned !== undefined &&
      pinnedRows.length < PINNED_MAX &&
      requestPage(list, ALL_PINNED)
    const isFetching =
      isReady && covered.length < limit - SHORTFALL_MAX && requestPage(list, filter)
    const window = (isFetching || !isReady ? rows : covered).slice(0, limit)
    if (isReady) shownFloor = isFetching ? Math.min(shownFloor, floor) : floor
    const ids = new Set(window.map(({ id }) => id))
    const beyond = pinnedRows.filter(({ id }) => !ids.has(id))
    for (const row of [...covered.slice(0, limit), ...(isFetchingPinned ? [] : beyond)].reverse())
      if (isReady && !isCurrent(list, row.id, row))
        source.request({ kind: 'list', request: { kind: 'entry', id: row.id } })
    const written = new Set(outbox.messages.map(({ conversation }) => conversation))
    return {
      conversations: [...window, ...beyond].filter(
        (row) => row.peer.kind === 'group' || row.last > 0 || hasDraft(row) || written.has(row.id),
      ),
      pending: outbox.messages.filter(({ relation }) => !relation).map(toPending),
      loading: !isReady || isFetching || isFetchingPinned,
      hasMore: isReady && (after !== null || covered.length > limit),
    }
  }

  const { subscribe, getSnapshot, load } = new LiveQuery<ConversationList>(
    source,
    { conversations: [], pending: [], loading: true, hasMore: false },
    read,
  )
  return {
    subscribe,
    getSnapshot,
    load,
    loadMore() {
      const { conversations, loading, hasMore } = getSnapshot()
      if (hasMore && !loading) {
        limit = Math.min(limit, conversations.length) + LIST_PAGE_SIZE
        requested.clear()
      }
      return load()
    },
  }
}

export function unreadTotal(source: ViewSource): Loadable<UnreadSnapshot> {
  const none = { messages: 0, conversations: 0, capped: false }
  return new LiveQuery<UnreadSnapshot>(source, { ...none, loading: true }, async () => {
    if (!source.userId) return { ...none, loading: false }
    const total = await source.store.list.unreadTotal()
    source.request({ kind: 'list', request: { kind: 'unread' } })
    return { ...none, ...total, loading: !total }
  })
}
