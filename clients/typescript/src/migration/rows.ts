// Converts the messages and conversations of version 0.1 whenever they are read. Doing that at open
// would rewrite the whole history, and no row says whether a store still has such rows.
//
// Version 0.1 did not limit what a sender can put into a row. Later versions do so when they write
// the row, and store it with the field `isBounded`.

import type { Conversation } from '../records.js'

export function markBounded<Row>(row: Row): Row & { isBounded: true } {
  return { ...row, isBounded: true }
}

/** Returns a stored row without its mark. `convert` is applied to a row of version 0.1. */
export function readBounded<Row>(stored: unknown, convert: (row: Row) => Row): Row {
  const { isBounded, ...row } = stored as { isBounded?: true }
  return isBounded ? (row as Row) : convert(row as Row)
}

/** Version 0.1 did not count mentions. */
export function withMentionCount(row: Conversation): Conversation {
  return { ...row, mentions: row.mentions ?? 0 }
}
