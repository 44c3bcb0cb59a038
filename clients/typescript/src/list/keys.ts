// The keys of the table `listIndex`, which finds conversations without reading all of them. Every
// write of a conversation updates it (see tables.ts).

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

/** A tag may contain any character, so its keys have it in hexadecimal. */
const tagPrefix = (tag: string | undefined) =>
  tag === undefined ? '' : `tag/${toHex(new TextEncoder().encode(tag))}/`

/** The groups with a retention period. The shortest period has the highest key. */
export const EXPIRING = withPrefix('expiring')
/** The conversations whose read cursor is ahead of the cluster's. */
export const UNCONFIRMED = withPrefix('unconfirmed')

/** The conversations whose unread mentions only this device can count for the unread total. */
export const ENCRYPTED_MENTIONS = withPrefix('mentioned')

/** @internal Whether the user has begun a message in the conversation. */
export function hasDraft({ draft, draftFiles }: Conversation): boolean {
  return Boolean(draft || draftFiles)
}

/**
 * Returns the keys of a conversation. Each combination of the filter's fields has its own range, in
 * the order of activity, so that a message moves one key however many filters match. Each tag has such
 * ranges too, and adds one key.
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

/** Returns the filter as the query of a request, which also names its cursor. */
export function filterQuery(filter: ConversationFilter): string {
  const query = new URLSearchParams()
  for (const field of [...FILTER_FIELDS, 'tag'] as const)
    if (filter[field] !== undefined) query.set(field, String(filter[field]))
  return query.toString()
}
