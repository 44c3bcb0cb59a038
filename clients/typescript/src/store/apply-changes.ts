// Applies a conversation's numbered changes: edits, deletions, reactions, pins and changes to a group.

import { onDeleted, refreshConversation } from '../message-store.js'
import { keepEarlyChange, type RecentChanges } from '../recent-changes.js'
import {
  countMentions,
  isUnread,
  mayChange,
  withChange,
  withPinChange,
  withRole,
  type Change,
  type Conversation,
} from '../records.js'
import { between, CHUNK_ROWS, numbered, type Tables } from '../tables.js'
import type { Role } from '../types.js'
import { updateConversation } from './conversations.js'

/** Changes that are shown as lines between messages. */
const TIMELINE_CHANGE_KINDS = new Set(['renamed', 'role', 'added', 'removed', 'retention'])
/** A group's list entry has `otherMembers` only if the group has at most this many members. */
const SMALL_GROUP_MEMBERS_MAX = 4

/** Maps the numeric `role` of a change to its name. */
const ROLES: Record<number, Role> = { 1: 'member', 2: 'admin', 3: 'owner' }

export async function applyChange(
  tx: Tables,
  change: Change,
  me: string,
  recent: RecentChanges,
): Promise<void> {
  const { conversation, what } = change
  const before = await tx.conversations.get(conversation)
  if (before && change.number <= before.changes) return // Redelivered after a late confirmation.
  recent.add(change)
  // If the fetched list entry already reflects this change, its pins are already up to date.
  const row =
    before && change.number > (before.listedChanges ?? 0) ? withPinChange(before, what) : before
  if (row && row !== before) await tx.conversations.put(row)
  if (what.kind === 'pinned') {
    if (row)
      tx.updates.push({
        type: 'conversation',
        event: { type: 'changed', conversation: row, change },
      })
  } else if ('seq' in what) {
    const old = await tx.messages.get(numbered(conversation, what.seq))
    if (old && !mayChange(change, old)) return advanceChanges(tx, change)
    if (!old) await keepEarlyChange(tx, change)
    // Ignore an edit or a reaction to a message that is not stored, if the conversation is
    // encrypted. Such a plaintext change is only valid for a message from before encryption began.
    // Without the message that cannot be checked, and the node may have forged the change.
    if (!old && row?.encrypted && what.kind !== 'deleted') return advanceChanges(tx, change)
    const now = old && withChange(old, change)
    const event = { conversation, seq: what.seq, by: change.by, message: now }
    if (what.kind === 'deleted' && !old?.relation) tx.updates.push({ type: 'deleted', event })
    else if (what.kind === 'reacted')
      tx.updates.push({ type: 'reaction', event: { ...event, reaction: what.text } })
    else if (what.kind === 'edited') {
      const text = what.text ?? (now === old ? undefined : now?.text)
      if (text !== undefined) tx.updates.push({ type: 'updated', event: { ...event, text } })
    }
    if (now && now !== old) {
      await tx.messages.put(now)
      await updateConversation(tx, conversation, (row) =>
        row.lastMessage?.seq === now.seq ? { ...row, lastMessage: now } : row,
      )
      if (row && isUnread(row, old, me)) {
        const added = countMentions([now], me) - countMentions([old], me)
        // Adjust the count of mentions. Skip that if the count came from a list entry that already
        // reflects this change. An encrypted conversation's count is computed on this device, so it
        // is always adjusted.
        if (added !== 0 && (row.encrypted || change.number > (row.listedChanges ?? 0)))
          await updateConversation(tx, conversation, (row) => ({
            ...row,
            mentions: Math.max(0, row.mentions + added),
          }))
      }
      if (row && now.deleted && isUnread(row, old, me)) {
        // An unread message was deleted, so lower the unread count by one. But the count may have
        // come from a list entry that already reflects the deletion. So do not go below the number
        // of unread messages in the store.
        //
        // That number is never used to raise the count, because some stored messages may be from
        // before this user joined. A large count is not checked against the stored messages at all.
        // The next list entry corrects it.
        const stored =
          row.unread > CHUNK_ROWS
            ? []
            : await tx.messages.getAll(
                between(conversation, Math.max(row.read, row.last - CHUNK_ROWS), Infinity),
              )
        const unread = Math.max(
          row.unread - 1,
          Math.min(row.unread, stored.filter((message) => isUnread(row, message, me)).length),
        )
        await updateConversation(tx, conversation, (row) => ({ ...row, unread }))
      }
    } else if (!old && row?.lastMessage?.seq === what.seq) {
      await tx.conversations.put({ ...row, lastMessage: withChange(row.lastMessage, change) }) // A channel's preview is not a stored message.
    }
    // If the changed message is not stored, only the cluster knows whether it was counted as
    // unread. So mark the list entry as out of date.
    const mayBeCounted = row && !old && what.kind !== 'reacted' && what.seq > row.read
    if (mayBeCounted && row.unread > 0 && change.number > (row.listedChanges ?? 0))
      await updateConversation(tx, conversation, (row) => ({ ...row, generation: undefined }))
    if (what.kind === 'deleted') await onDeleted(tx, { conversation, seq: what.seq }, old)
    if (old?.relation) await refreshConversation(tx, conversation, me)
  } else if (TIMELINE_CHANGE_KINDS.has(what.kind)) {
    await tx.changes.put(change)
    if (row) {
      const changed = withGroupChange(row, change, me)
      await tx.conversations.put(changed)
      tx.updates.push({
        type: 'conversation',
        event: { type: 'changed', conversation: changed, change },
      })
    }
  }
  await advanceChanges(tx, change)
}

function advanceChanges(tx: Tables, { conversation, number }: Change): Promise<void> {
  return updateConversation(tx, conversation, (row) => ({
    ...row,
    changes: Math.max(row.changes, number),
  }))
}

function withGroupChange(old: Conversation, { what, number }: Change, me: string): Conversation {
  if (what.kind === 'retention') return { ...old, retention: what.seconds || undefined }
  if (what.kind === 'role' && what.member === me)
    return withRole(old, ROLES[what.role] ?? 'member', number)
  if (number <= (old.listedChanges ?? 0)) return old // The fetched entry reflects it.
  if (what.kind === 'renamed')
    return { ...old, title: what.name || old.peer.name, unnamed: !what.name || undefined }
  if (what.kind !== 'added' && what.kind !== 'removed') return old
  const added = what.kind === 'added' ? what.members.length : -1
  const memberCount = Math.max(0, old.memberCount + added)
  // The list entry of a small group contains the names of its members, and the members have just
  // changed. Clear `generation` to mark the entry as out of date, so that it is fetched again when
  // it is next shown.
  const isSmall = Math.min(old.memberCount, memberCount) <= SMALL_GROUP_MEMBERS_MAX
  return { ...old, memberCount, ...(isSmall && { generation: undefined }) }
}
