// Applies what a node reports about a conversation's row: its head, the user's own list entry, the
// read cursor and the receipts of the other members.

import type { StoreRecord } from '../core.js'
import { group } from '../ids.js'
import { deleteUpTo, withQueuedEdits } from '../list/edits.js'
import { forgetBefore, withStoredMessages } from '../message-store.js'
import {
  countMentions,
  isChannelHead,
  isUnread,
  newConversation,
  withCleared,
  withHead,
  withRead,
  type Head,
} from '../records.js'
import { between, type Tables } from '../tables.js'

/**
 * When the read cursor advances, the store lowers the unread count by examining the newly read
 * messages one by one. It examines at most this many. If there are more, the conversation's entry
 * in the list from the cluster corrects the count.
 */
const COUNTED_MAX = 1_000

/**
 * Applies a frame that reports what the user has done to their list entry, on this or another
 * device.
 */
export async function applyEntryFrame(
  tx: Tables,
  entry: Extract<StoreRecord, { type: 'listFlags' | 'entryChanged' }>,
): Promise<void> {
  let row = await tx.conversations.get(entry.conversation)
  if (!row) return
  if (entry.type === 'listFlags') row = { ...row, ...entry.flags }
  else {
    const { markedUnread, clearedUpTo } = entry
    if (clearedUpTo !== undefined && clearedUpTo >= (row.clearedUpTo ?? 0)) {
      if (clearedUpTo !== row.clearedUpTo) await deleteUpTo(tx, row.id, clearedUpTo)
      // Call `withCleared` even if this device already knew that the user had cleared the history.
      // A cleared conversation may have stayed in the list only because it was marked as unread. If
      // that mark has now been removed, the conversation must be hidden again.
      row = withCleared(row, clearedUpTo)
    }
    row = { ...row, markedUnread }
  }
  await tx.conversations.put(await withQueuedEdits(tx, row))
}

/**
 * Applies a head, which is the latest seq that a node sends instead of a backlog, to its
 * conversation.
 *
 * A channel's head can also skip changes, and those may have edited or deleted any stored message.
 * In that case all stored messages of the channel are discarded, to be fetched again. The outbox is
 * not affected.
 */
export async function applyHead(tx: Tables, head: Head, now: number): Promise<void> {
  const old = await tx.conversations.get(head.conversation)
  let row = old
  if (isChannelHead(head)) {
    if (head.lastChange !== old?.changes) await forgetBefore(tx, head.conversation, Infinity)
    row ??= newConversation(head.conversation, group(head.group))
  }
  if (!row) return // Only its entry names the peer.
  const conversation = withHead(row, head, now)
  await tx.conversations.put(conversation)
  if (!old || old.left)
    tx.updates.push({ type: 'conversation', event: { type: 'added', conversation } })
}

export async function applyStatus(
  tx: Tables,
  entry: Extract<StoreRecord, { type: 'status' }>,
): Promise<void> {
  const row = await tx.conversations.get(entry.conversation)
  if (!row) return
  const delivered = Math.max(row.deliveredToAll, entry.delivered)
  const read = Math.max(row.readByAll, entry.read)
  // The unreadable ranges are only valid together with the read cursor that they came with. If this
  // status is older than the stored cursor, ignore its ranges.
  const unreadable = entry.read === read ? entry.unreadable : (row.unreadable ?? [])
  if (
    delivered === row.deliveredToAll &&
    read === row.readByAll &&
    JSON.stringify(unreadable) === JSON.stringify(row.unreadable ?? [])
  )
    return
  await tx.conversations.put({ ...row, deliveredToAll: delivered, readByAll: read, unreadable })
  tx.updates.push({ type: 'receipt', event: { conversation: row.id, delivered, read, unreadable } })
}

export async function applyRead(
  tx: Tables,
  { conversation, seq, acknowledged }: Extract<StoreRecord, { type: 'read' }>,
  me: string,
): Promise<void> {
  const old = await tx.conversations.get(conversation)
  if (!old) return
  // If the read cursor stops before the last message, the new unread count cannot be computed from
  // seqs alone. The user's own messages and deleted messages do not count as unread. So examine the
  // messages that the cursor has just passed, and count the ones that were unread.
  const isPartial = old.read < seq && seq < old.last
  const passed = isPartial
    ? await tx.messages.getAll(
        between(conversation, Math.max(old.read, seq - COUNTED_MAX) + 1, seq + 1),
      )
    : []
  const unread = passed.filter((message) => isUnread(old, message, me))
  const isInexact = isPartial && passed.length < seq - Math.max(old.read, old.first - 1)
  const row = {
    ...withRead(old, seq, unread.length, countMentions(unread, me)),
    ...(isInexact && acknowledged && { generation: undefined }),
    ...(acknowledged && { acknowledgedRead: Math.max(old.acknowledgedRead ?? 0, seq) }),
  }
  await tx.conversations.put(
    row.encrypted && row.unread > 0 && row.read > old.read
      ? await withStoredMessages(tx, row, me)
      : row,
  )
}
