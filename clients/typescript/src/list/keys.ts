// Builds the keys of the table `listIndex`, an index that finds conversations without reading all
// of them. Every write of a conversation updates the index (see tables.ts).

import { toHex, type ConversationId } from '../ids.js'
import type { Conversation } from '../records.js'
import type { KeyRange } from '../storage/storage.js'
import type { ConversationFilter } from '../types.js'

export interface IndexEntry {
  id: ConversationId
  at: number
}

export const FILTER_FIELDS = ['pinned', 'archived', 'unread'] as const

const padded = (number: number) => String(number).padStart(16, '0')
const withPrefix = (prefix: string, from = ''): KeyRange => ({
  from: `${prefix}/${from}`,
  to: `${prefix}/~`,
})

/** A tag may contain any character, so it is encoded in hexadecimal in index keys. */
const tagPrefix = (tag: string | undefined) =>
  tag === undefined ? '' : `tag/${toHex(new TextEncoder().encode(tag))}/`

/**
 * The key range of the groups that have a retention period. The shortest period has the highest
 * key.
 */
export const EXPIRING = withPrefix('expiring')
/** The conversations whose read cursor is ahead of the cluster's. */
export const UNCONFIRMED = withPrefix('unconfirmed')

/**
 * The key range of the encrypted conversations that have unread mentions. The cluster cannot see
 * those mentions, so this device has to count them for the unread total.
 */
export const ENCRYPTED_MENTIONS = withPrefix('mentioned')

/** @internal Whether the user has begun a message in the conversation. */
export function hasDraft({ draft, draftFiles }: Conversation): boolean {
  return Boolean(draft || draftFiles)
}

/**
 * Returns the index keys of a conversation.
 *
 * The filter fields, such as `pinned` and `archived`, are booleans. Each combination of their
 * values has its own key range, ordered by activity, and a conversation is in only one of these
 * ranges. A new message therefore moves only one key, however many filters match the conversation.
 * Each tag has its own set of such ranges, so a conversation has one more key for each of its tags.
 */
export function indexKeys(row: Conversation | undefined): string[] {
  if (!row || row.left) return []
  const { id, peer, at, last, retention, read, acknowledgedRead = 0 } = row
  const keys: string[] = []
  const exists = row.managed
    ? last > 0
    : peer.kind === 'group' || last > 0 || at > 0 || hasDraft(row)
  if (exists && (!row.hidden || row.markedUnread || hasDraft(row))) {
    const values = { ...row, unread: row.unread || row.markedUnread }
    const flags = FILTER_FIELDS.map((field) => (values[field] ? 1 : 0)).join('')
    for (const tag of [undefined, ...(row.tags ?? [])])
      keys.push(`${tagPrefix(tag)}${flags}/${padded(at)}/${id}`)
  }
  if (peer.kind === 'group' && retention)
    keys.push(`expiring/${padded(Number.MAX_SAFE_INTEGER - retention)}/${id}`)
  if (read > acknowledgedRead) keys.push(`unconfirmed/${id}`)
  if (row.encrypted && row.mentionsOnly && row.mentions > 0) keys.push(`mentioned/${id}`)
  return keys
}

/** Returns the ranges of the conversations that match `filter` and were active at `since` or later. */
export function filterRanges(filter: ConversationFilter, since: number): KeyRange[] {
  let combinations = [tagPrefix(filter.tag)]
  for (const field of FILTER_FIELDS) {
    const values = filter[field] === undefined ? [0, 1] : [Number(filter[field])]
    combinations = combinations.flatMap((flags) => values.map((value) => `${flags}${value}`))
  }
  return combinations.map((flags) => withPrefix(flags, padded(since)))
}

/** Returns the filter as a query string, which is the key of the filter's stored cursor. */
export function filterQuery(filter: ConversationFilter): string {
  const query = new URLSearchParams()
  for (const field of [...FILTER_FIELDS, 'tag'] as const)
    if (filter[field] !== undefined) query.set(field, String(filter[field]))
  return query.toString()
}
