// The user's edits of their own entries in the conversation list, such as archiving a conversation
// or marking it as unread.
//
// An edit is applied to the stored conversation at once, so it also works offline. It then waits in
// the table `meta` until the leader tab has sent it (see sync.ts). While an edit waits, it is
// applied again whenever the entry is fetched from the cluster. Each request sets an absolute
// value, so repeating a request after a lost response does no harm.

import type { Problem } from '../errors.js'
import type { ConversationId } from '../ids.js'
import { expireBefore } from '../message-store.js'
import { withCleared, type Conversation, type NotificationLevel } from '../records.js'
import { between, draftKey, type Tables } from '../tables.js'

export type EntryChange =
  | { kind: 'pinned' | 'archived' | 'markedUnread'; value: boolean }
  | { kind: 'notifications'; value: NotificationLevel }
  /** Deletes the messages up to the sequence number `value`. */
  | { kind: 'cleared'; value: number }

/** A change in the queue. `id` identifies the promise to settle when the cluster answers. */
export type EntryEdit = EntryChange & { id: string; conversation: ConversationId }

function withEdit(row: Conversation, edit: EntryChange): Conversation {
  if (edit.kind === 'cleared') return { ...withCleared(row, edit.value), markedUnread: false }
  if (edit.kind !== 'notifications') return { ...row, [edit.kind]: edit.value }
  return { ...row, muted: edit.value === 'none', mentionsOnly: edit.value === 'mentions' }
}

export async function readEdits(tx: Tables): Promise<EntryEdit[]> {
  return (await tx.meta.get('entryEdits')) ?? []
}

/** Applies the queued edits again to a conversation whose fields have just come from the cluster. */
export async function withQueuedEdits(tx: Tables, row: Conversation): Promise<Conversation> {
  const edits = await readEdits(tx)
  return edits.filter(({ conversation }) => conversation === row.id).reduce(withEdit, row)
}

export async function queueEdit(tx: Tables, edit: EntryEdit): Promise<void> {
  await tx.meta.put('entryEdits', [...(await readEdits(tx)), edit])
  let row = await tx.conversations.get(edit.conversation)
  if (!row) return
  if (edit.kind === 'cleared') {
    await deleteUpTo(tx, row.id, edit.value)
    await tx.meta.delete(draftKey(row.id))
    row = { ...row, draft: '', draftFiles: undefined, draftReplyTo: undefined }
  }
  await tx.conversations.put(withEdit(row, edit))
}

/** Removes an edit that the cluster has stored, or has refused with `problem`. */
export async function completeEdit(tx: Tables, id: string, problem?: Problem): Promise<void> {
  const edits = await readEdits(tx)
  if (!edits.some((edit) => edit.id === id)) return
  await tx.meta.put(
    'entryEdits',
    edits.filter((edit) => edit.id !== id),
  )
  tx.updates.push({ type: 'settled', event: { id, problem, isOperation: true } })
}

/**
 * Deletes the messages up to `seq` from this device and from the key backup. Also deletes the
 * notices of group changes that appear between those messages.
 */
export async function deleteUpTo(tx: Tables, id: ConversationId, seq: number): Promise<void> {
  await expireBefore(tx, id, seq + 1)
  await tx.changes.forEach(between(id, 0, Infinity), async ({ after, number }) => {
    if (after <= seq) await tx.changes.delete(between(id, number, number + 1))
  })
}
