// Tracks which parts of the cluster's conversation list this device has stored.
//
// For each filter that was asked for, the device has the list from the top down to a cursor. It may
// also have single entries below the cursor. While the device is connected, incoming frames keep
// the entries current. After being offline, the device uses a stored token to fetch the changes
// that it missed.
//
// If those changes are no longer available, or there are too many, the device loads the list again
// from the first page. This starts a new generation. Entries that were stored in an older
// generation are fetched again when they are shown. A conversation that is not stored may still
// exist.

import type { ConversationId } from '../ids.js'
import type { Conversation } from '../records.js'
import type { ConversationFilter } from '../types.js'
import { filterQuery } from './keys.js'

/**
 * The number of entries in one request, which is also the number of rows by which a window grows.
 */
export const LIST_PAGE_SIZE = 30

export interface ListCursor {
  /**
   * The `after` parameter with which to request the next page. It is null at the end of the list.
   */
  after: string | null
  /** Every matching conversation that was active at this time or later is stored. */
  floor: number
  pages: number
}

/** Stored in the table `meta`. */
export interface ListState {
  generation: number
  /**
   * The `since` parameter for the next request for changes. It is empty if the list must be loaded
   * again.
   */
  token: string
  /** The cursor of each filter, keyed by `filterQuery`. */
  cursors: Record<string, ListCursor>
  /** Entries that a page lacked because their shard was unavailable. */
  missing: ConversationId[]
  /**
   * The ids of conversations that were recently looked up but turned out to be neither stored nor
   * in the cluster's list.
   */
  absent: ConversationId[]
}

const START: ListCursor = { after: '', floor: Number.MAX_SAFE_INTEGER, pages: 0 }

/** Returns the state of a list of which nothing has been fetched. */
export function initialState(): ListState {
  return { generation: 0, token: '', cursors: {}, missing: [], absent: [] }
}

/** Whether a first page has ever been stored. */
export function isLoaded({ cursors }: ListState): boolean {
  return '' in cursors
}

/**
 * Returns how much of the list has been fetched and stored for `filter`. Pages that were fetched
 * without a filter count too, because such pages include the conversations that match any filter.
 */
export function cursorOf({ cursors }: ListState, filter: ConversationFilter): ListCursor {
  const all = cursors[''] ?? START
  const own = cursors[filterQuery(filter)] ?? START
  return all.after === null ? all : { ...own, floor: Math.min(own.floor, all.floor) }
}

/**
 * Whether the device's knowledge of a conversation's entry is up to date, so that fetching the
 * entry is unnecessary.
 */
export function isCurrent(
  list: ListState,
  id: ConversationId,
  row: Conversation | undefined,
): boolean {
  if (row) return row.generation === list.generation
  return list.absent.includes(id) || (list.generation > 0 && cursorOf(list, {}).after === null)
}

/**
 * Whether the device knows where a conversation ends and how far the user has read it, even if that
 * knowledge is out of date.
 */
export function isKnown(
  list: ListState,
  id: ConversationId,
  row: Conversation | undefined,
): boolean {
  return (
    row?.listed === true ||
    row?.left === true ||
    isCurrent(list, id, row) ||
    list.absent.includes(id) ||
    cursorOf(list, {}).after === null
  )
}
