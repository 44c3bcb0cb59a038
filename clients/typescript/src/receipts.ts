// Computes the delivery state of a sent message, and the ranges of messages that this device could
// not decrypt.
//
// The device never reports a message that it could not decrypt as read
// (docs/reference/end-to-end-encryption.md, Unreadable messages).

import { RANGES_MAX } from './bounds.js'
import type { ConversationId } from './ids.js'
import { isUndecrypted, type Conversation, type SeqRange } from './records.js'
import { messageChunk, type Tables } from './tables.js'

/** The state that one of this user's stored messages has reached with all other members. */
export type DeliveryState = 'sent' | 'delivered' | 'read'

/**
 * Returns the state of this user's message `seq`. A message that a member could not decrypt stays
 * `delivered`.
 */
export function deliveryState(
  seq: number,
  conversation: Pick<Conversation, 'deliveredToAll' | 'readByAll' | 'unreadable'>,
): DeliveryState {
  const { deliveredToAll, readByAll, unreadable = [] } = conversation
  if (seq > readByAll) return seq <= deliveredToAll ? 'delivered' : 'sent'
  return unreadable.some(({ first, last }) => first <= seq && seq <= last) ? 'delivered' : 'read'
}

/**
 * @internal Returns the ranges of messages up to `seq` that this device cannot decrypt. It only
 * considers messages after the last read position that the cluster has acknowledged.
 */
export async function unreadableRanges(
  tx: Tables,
  id: ConversationId,
  seq: number,
  me: string,
): Promise<SeqRange[]> {
  const row = await tx.conversations.get(id)
  if (!row?.encrypted) return []
  let from = Math.max((row.acknowledgedRead ?? 0) + 1, row.first)
  const ranges: SeqRange[] = []
  const prepend = (first: number, last: number) => {
    if (first > last) return
    if (ranges[0]?.first === last + 1) ranges[0].first = first
    else ranges.unshift({ first, last })
    if (ranges.length > RANGES_MAX) mergeClosest(ranges)
  }
  let before = seq + 1
  while (before > from) {
    const messages = await messageChunk(tx, id, from, before)
    if (messages.length === 0) break
    for (const message of messages) {
      // Count the messages that are missing from the store as unreadable. Every message that is
      // decrypted on delivery is stored, so a missing message was never decrypted.
      prepend(message.seq + 1, before - 1)
      before = message.seq
      const isUnreadable =
        isUndecrypted(message) || (message.encryption === 'clear' && !message.deleted)
      if (isUnreadable && message.sender !== me) prepend(message.seq, message.seq)
      if (message.encryption !== 'beginning') continue
      from = before // Earlier messages are plaintext.
      break
    }
  }
  prepend(from, before - 1)
  return ranges
}

/**
 * Merges the two ranges that have the fewest messages between them. Those messages then count as
 * unreadable too.
 */
function mergeClosest(ranges: SeqRange[]): void {
  const gaps = ranges.slice(1).map(({ first }, at) => first - ranges[at]!.last)
  const at = gaps.indexOf(Math.min(...gaps))
  ranges.splice(at, 2, { first: ranges[at]!.first, last: ranges[at + 1]!.last })
}
