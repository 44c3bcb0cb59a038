// The store's index of threads: for each root, the stored replies that are not deleted. The device
// needs its own index to work offline, and because the cluster cannot see the thread of an
// encrypted message.

import type { ConversationId } from './ids.js'
import type { Message } from './records.js'
import { between, numbered, type Position, type Tables } from './tables.js'

/**
 * The most replies that are indexed for one thread. If a thread has more, the older replies appear
 * only in the conversation's timeline.
 */
export const REPLIES_MAX = 1_000

/**
 * The index entry of one thread. `seq` is the seq of the thread's root message. `replies` holds the
 * seqs of its replies, in ascending order.
 */
export interface StoredThread extends Position {
  replies: number[]
}

/** Updates the index after the stored copy of a message changed from `old` to `now`. */
export async function indexReply(
  tx: Tables,
  old: Message | undefined,
  now: Message,
): Promise<void> {
  const from = rootOf(old)
  const to = rootOf(now)
  if (from === to) return
  if (from)
    await updateThread(tx, now.conversation, from, (replies) =>
      replies.filter((seq) => seq !== now.seq),
    )
  if (to)
    await updateThread(tx, now.conversation, to, (replies) =>
      [...new Set([...replies, now.seq])].sort((a, b) => a - b),
    )
}

/**
 * Returns the number of replies for each thread root.
 *
 * `threads` is the device's own index of replies. If `hasAllLater` is true, the device has stored
 * every message after `messages`, so that index is exact. Otherwise the index may lack replies, so
 * the root's `replyCount` is used if it is higher. That count comes from the cluster, and is only
 * as recent as the stored copy of the root.
 */
export function replyCounts(
  threads: StoredThread[],
  messages: Message[],
  hasAllLater: boolean,
): Record<number, number> {
  const counts: Record<number, number> = Object.fromEntries(
    threads.map(({ seq, replies }) => [seq, replies.length]),
  )
  for (const { seq, replyCount = 0 } of messages) {
    const indexed = counts[seq] ?? 0
    if (replyCount > indexed && (!hasAllLater || indexed === REPLIES_MAX)) counts[seq] = replyCount
  }
  return counts
}

/** Removes the replies before `first` from the index. */
export function unindexBefore(tx: Tables, id: ConversationId, first: number): Promise<void> {
  return tx.threads.forEach(between(id, 0, first), async ({ seq, replies }) => {
    if (replies[0]! < first)
      await updateThread(tx, id, seq, (old) => old.filter((reply) => reply >= first))
  })
}

function rootOf(message: Message | undefined): number | undefined {
  return message?.deleted ? undefined : message?.thread
}

async function updateThread(
  tx: Tables,
  conversation: ConversationId,
  seq: number,
  modify: (replies: number[]) => number[],
): Promise<void> {
  const key = numbered(conversation, seq)
  const replies = modify((await tx.threads.get(key))?.replies ?? []).slice(-REPLIES_MAX)
  if (replies.length > 0) await tx.threads.put({ conversation, seq, replies })
  else await tx.threads.delete(key)
}
