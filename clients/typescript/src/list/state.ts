// What a device knows of the cluster's conversation list.
//
// It has the list from the top down to a cursor, for each filter that was asked for, and single
// entries below that. Frames keep them current, and after an absence the changes since a token do.
// If those are lost or too many, a new generation starts with the first page: what was stored before
// is fetched again when it is shown. A conversation that is not stored may exist all the same.

import type { ConversationId } from '../ids.js'
import type { Conversation } from '../records.js'
import type { ConversationFilter } from '../types.js'
import { filterQuery } from './keys.js'

/** Entries in one request, and rows that a window grows by. */
export const LIST_PAGE_SIZE = 30

export interface ListCursor {
  /** The `after` of the next page; null at the end. */
  after: string | null
  /** Every matching conversation that was active at this time or later is stored. */
  floor: number
  pages: number
}

/** Stored in the table `meta`. */
export interface ListState {
  generation: number
  /** The `since` of the next request for changes; empty if the list must be loaded again. */
  token: string
  /** By `filterQuery`. */
  cursors: Record<string, ListCursor>
  /** Entries that a page lacked because their shard was unavailable. */
  missing: ConversationId[]
  /** The latest ids that were asked for, and are neither stored nor in the cluster's list. */
  absent: ConversationId[]
}

const START: ListCursor = { after: '', floor: Number.MAX_SAFE_INTEGER, pages: 0 }
const END: ListCursor = { after: null, floor: 0, pages: 0 }

/** Returns the state of a store that has none. Version 0.1 stored the whole list, which is shown until the first page arrives. */
export function initialState(hasWholeList: boolean): ListState {
  return {
    generation: 0,
    token: '',
    cursors: hasWholeList ? { '': END } : {},
    missing: [],
    absent: [],
  }
}

/** Whether a first page has ever been stored. */
export function isLoaded({ cursors }: ListState): boolean {
  return '' in cursors
}

/** Returns the cursor of a filter. What the unfiltered list covers is covered for every filter. */
export function cursorOf({ cursors }: ListState, filter: ConversationFilter): ListCursor {
  const all = cursors[''] ?? START
  const own = cursors[filterQuery(filter)] ?? START
  return all.after === null ? all : { ...own, floor: Math.min(own.floor, all.floor) }
}

/** Whether fetching a conversation's entry would tell nothing new. */
export function isCurrent(
  list: ListState,
  id: ConversationId,
  row: Conversation | undefined,
): boolean {
  if (row) return row.generation === list.generation
  return list.absent.includes(id) || (list.generation > 0 && cursorOf(list, {}).after === null)
}

/** Whether the device knows where a conversation ends and what the user has read, as of some time. */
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
