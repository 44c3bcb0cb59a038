// Stores delivered, fetched and acknowledged messages, and detects a rewritten history.

import type { StoreRecord } from '../core.js'
import type { ConversationId } from '../ids.js'
import { applyBoundaries } from '../keys/boundary.js'
import {
  expireBefore,
  forgetBefore,
  preloadFor,
  putMessage,
  refreshConversation,
  withStoredMessages,
} from '../message-store.js'
import { pruneEarlyChanges, withEarlyChanges } from '../recent-changes.js'
import {
  hasDiverged,
  isBetweenOthers,
  isControl,
  isStaleAfterRewrite,
  mayChange,
  newConversation,
  resetConversation,
  toStoredMessage,
  withChange,
  withMessage,
  withOwnPeer,
  type Change,
  type Conversation,
  type Message,
} from '../records.js'
import { between, numbered, type Tables } from '../tables.js'
import { encodeBody } from '../wire.js'
import { updateConversation } from './conversations.js'
import { requestEncryption } from './encryption-requests.js'
import { renumberOutbox } from './outbox.js'

export async function applyMessages(
  tx: Tables,
  { messages, page }: Extract<StoreRecord, { type: 'messages' }>,
  me: string,
  device: string,
  rewritten: Set<ConversationId>,
): Promise<void> {
  // A history page includes every write that the cluster has acknowledged. So if it ends before the
  // last message that this device knows, the cluster has lost messages.
  if (page && page.last < page.before - 1) await discardHistory(tx, page.conversation, rewritten)
  // Drop any message that belongs to a direct conversation between two other users. If it were
  // stored, this user would see it as a second conversation with the message's sender.
  messages = messages.filter((message) => !isBetweenOthers(message, me))
  if (page?.changes) messages = await withOvertakingChanges(tx, messages, page.changes)
  messages = await applyBoundaries(tx, messages)
  const rows = new Map<string, Conversation>()
  /**
   * Conversations whose preview and unread count must be computed again from the stored messages,
   * because they may depend on a message other than the newest one.
   */
  const inexact = new Set<ConversationId>()
  for (const [at, message] of messages.entries()) {
    const id = message.conversation
    if (id !== messages[at - 1]?.conversation) {
      let end = at
      while (messages[end]?.conversation === id) end += 1
      await preloadFor(tx, id, messages.slice(at, end))
    }
    // Skip the messages that the user has deleted for themselves. In an encrypted conversation the
    // node still delivers them, because the MLS state needs every message.
    if (message.seq <= ((rows.get(id) ?? (await tx.conversations.get(id)))?.clearedUpTo ?? 0))
      continue
    let received = withOwnPeer(message, me)
    const copy = await tx.messages.get(numbered(id, message.seq))
    if (hasDiverged(copy, message)) {
      // `discardHistory` reads the conversation's cursors from the store, to record what they were
      // before the rewrite. Those cursors must include the earlier messages of this batch. So first
      // write the conversation's updated row, which so far exists only in `rows`.
      const pending = rows.get(id)
      if (pending) await tx.conversations.put(pending)
      await discardHistory(tx, id, rewritten)
      rows.delete(id)
    } else if (copy?.reactions.length && !page && !message.deleted && !message.encryption) {
      // A lagging replica may deliver the message again with outdated reactions, so keep the stored
      // ones. Later reactions arrive as changes.
      received = { ...received, reactions: copy.reactions }
    }
    const stored = await putMessage(tx, received)
    const old = rows.get(id) ?? (await tx.conversations.get(id))
    const row = withMessage(old ?? newConversation(id, stored.peer), stored, me)
    if (stored.encryption) row.encrypted = true
    rows.set(id, row)
    if (stored.relation || (stored.encryption && stored.seq <= (old?.last ?? 0))) inexact.add(id)
    if (!old) tx.updates.push({ type: 'conversation', event: { type: 'added', conversation: row } })
    // Decide whether to emit a `message` event. A message that was already stored may still be
    // arriving for the first time, because a list entry or a history page may have stored it. Only
    // the `announced` cursor shows whether it was delivered before.
    if (
      page ||
      message.seq <= (row.announced ?? 0) ||
      (message.sender === me && message.device === device)
    )
      continue
    row.announced = message.seq
    if (!isControl(stored) && !isStaleAfterRewrite(row, stored))
      tx.updates.push({ type: 'message', event: { message: stored, own: stored.sender === me } })
  }
  for (const row of rows.values())
    await tx.conversations.put(inexact.has(row.id) ? await withStoredMessages(tx, row, me) : row)
  if (!page) return
  await expireBefore(tx, page.conversation, page.expired + 1)
  // An empty page means that this user may not see any earlier message. A member who was removed
  // and added again may still have earlier messages stored. Drop those messages, because they lack
  // every edit and deletion that happened while the user was not a member.
  const last = (await tx.conversations.get(page.conversation))?.last ?? 0
  const first = Math.min(messages.length === 0 ? page.before : page.expired + 1, last + 1)
  if (messages.length === 0) await forgetBefore(tx, page.conversation, first)
  await updateConversation(tx, page.conversation, (old) => ({
    ...old,
    first: Math.max(old.first, first),
  }))
}

/**
 * Updates the messages of a history page with the edits, deletions and reactions that arrived while
 * the page was in flight.
 */
async function withOvertakingChanges(
  tx: Tables,
  messages: Message[],
  changes: Change[],
): Promise<Message[]> {
  const last = changes.at(-1)
  // If the conversation has already applied a later change than the last of `changes`, then
  // `changes` are redeliveries. The page already reflects them, and applying them again could only
  // undo later changes.
  if (!last || last.number < ((await tx.conversations.get(last.conversation))?.changes ?? 0))
    return messages
  return messages.map((message) =>
    changes.filter((change) => mayChange(change, message)).reduce(withChange, message),
  )
}

export async function applyStored(
  tx: Tables,
  entry: Extract<StoreRecord, { type: 'stored' }>,
  me: string,
  rewritten: Set<ConversationId>,
): Promise<void> {
  const sent = await tx.outbox.get(entry.id)
  if (!sent) return
  await tx.outbox.delete(entry.id)
  // This device may have received a copy of the message before this acknowledgement. It may also
  // have received changes to the message (such as reactions) without the message itself.
  const original = toStoredMessage(sent, me, entry.seq, entry.at)
  let copy = await tx.messages.get(numbered(sent.conversation, entry.seq))
  if (hasDiverged(copy, original)) {
    await discardHistory(tx, sent.conversation, rewritten)
    copy = undefined
  }
  // For a plaintext message, keep the reactions of the stored copy. For an encrypted message,
  // ignore them, because a node could have forged them. An encrypted message accepts only reactions
  // that are themselves encrypted (relations).
  const message =
    copy && !sent.sealed
      ? { ...original, reactions: copy.reactions }
      : await withEarlyChanges(tx, original)
  // In a channel, the node may have sent only the latest position (a head), and so skipped some
  // changes. If that head is at or after this message, a skipped change may have edited or deleted
  // the message. In that case, do not store this copy. A timeline fetches the message instead.
  const mayBeStale =
    entry.seq <= ((await tx.conversations.get(sent.conversation))?.skipped?.seq ?? 0)
  const stored = mayBeStale
    ? message
    : await putMessage(tx, { ...message, body: sent.sealed && encodeBody(sent) })
  tx.updates.push({
    type: 'settled',
    event: sent.relation ? { id: entry.id, isOperation: true } : { id: entry.id, message: stored },
  })
  if (!mayBeStale)
    await updateConversation(tx, sent.conversation, (row) => withMessage(row, stored, me))
  if (sent.relation) await refreshConversation(tx, sent.conversation, me)
  if (sent.order === 0) await renumberOutbox(tx, sent.conversation, entry.order + 1, 1)
}

/**
 * Discards a conversation's stored history, so that it is fetched again. If the cluster's history
 * was rewritten, this keeps messages of the old and the new history from being mixed.
 */
async function discardHistory(
  tx: Tables,
  id: ConversationId,
  known: Set<ConversationId>,
): Promise<void> {
  known.add(id)
  const row = await tx.conversations.get(id)
  // Resetting the conversation below clears its `encrypted` flag, so request encryption again.
  // Otherwise a node could turn encryption off by claiming that it lost the history.
  if (row?.encrypted) await requestEncryption(tx, id, row.peer)
  // Keep the decrypted plaintexts. They supply the content of the messages that are in both the old
  // and the new history.
  await Promise.all([forgetBefore(tx, id, Infinity), tx.changes.delete(between(id, 0, Infinity))])
  await pruneEarlyChanges(tx, id)
  await updateConversation(tx, id, resetConversation)
}
