// Writes messages to the store. The same transaction updates the data that depends on them:
// plaintexts, relations (encrypted edits and reactions), threads, previews and the queue of the key
// backup.
//
// The cluster's history decides which messages exist. A plaintext that was restored from the key
// backup is therefore stored separately. It is shown only once the cluster has sent an encrypted,
// undeleted message with the same sender and id.

import { messageEntryId, queueDelete, queuePut, updateActiveBackup } from './backup/queue.js'
import type { ConversationId } from './ids.js'
import {
  countMentions,
  isControl,
  isUndecrypted,
  isUnread,
  mergeCopies,
  type Conversation,
  type Message,
  type Relation,
} from './records.js'
import { indexRelation, unindexRelation, withLatestRelation, withRelations } from './relations.js'
import {
  between,
  cacheKey,
  CHUNK_ROWS,
  keyOf,
  numbered,
  type Position,
  type Tables,
} from './tables.js'
import { indexReply, unindexBefore } from './thread-index.js'
import { decodeBody } from './wire.js'

/**
 * Preloads everything that `putMessage` looks up for messages of one conversation, with one request
 * for each table.
 */
export async function preloadFor(
  tx: Tables,
  conversation: ConversationId,
  messages: Message[],
): Promise<void> {
  const seqs = messages.map(({ seq }) => seq)
  const from = Math.min(...seqs)
  const to = Math.max(...seqs) + 1
  const queueKey = (seq: number) => `put ${messageEntryId({ conversation, seq })}`
  const encrypted = !messages.some(({ encryption }) => encryption)
    ? []
    : [
        tx.plaintexts.preload(between(conversation, from, to)),
        tx.meta.preload('backup'),
        tx.backupQueue.preload({ from: queueKey(from), to: queueKey(to) }),
      ]
  await Promise.all([tx.messages.preload(between(conversation, from, to)), ...encrypted])
}

/**
 * @internal Merges a message with its stored copy and returns the result. `body` is set if the
 * message was just decrypted or sent.
 */
export async function putMessage(tx: Tables, { body, ...received }: Message): Promise<Message> {
  const { conversation, seq, sender, messageId, signer } = received
  const old = await tx.messages.get(keyOf(received))
  let now = mergeCopies(old, received)
  if (now.deleted) {
    await tx.messages.put(now)
    if (!old?.deleted) await onDeleted(tx, now, old)
    return now
  }
  if (body && old?.encryption !== 'opened') {
    await tx.plaintexts.put({
      conversation,
      seq,
      sender,
      messageId,
      body,
      at: now.at,
      ...(signer && { signer }),
    })
    await queuePut(tx, messageEntryId(now))
  }
  if (isUndecrypted(now)) now = await withRestoredBody(tx, now)
  // A thread's root must be an earlier message. Check that here, because the cluster cannot check a
  // root that is named inside a ciphertext.
  if (now.thread !== undefined && now.thread >= seq) now = { ...now, thread: undefined }
  await indexReply(tx, old, now)
  await trackUndecrypted(tx, old, now)
  now = await tx.withSignerMark(await withRelations(tx, now))
  await tx.messages.put(now)
  return now.relation && !old?.relation
    ? addRelation(tx, now, now.relation, body !== undefined)
    : now
}

async function withRestoredBody(tx: Tables, message: Message): Promise<Message> {
  const restored = await tx.plaintexts.get(keyOf(message))
  if (restored?.sender !== message.sender || restored.messageId !== message.messageId)
    return message
  await updateActiveBackup(tx, (state) => ({ ...state, restored: state.restored + 1 }))
  const { body, signer, at = message.at } = restored
  if (restored.at === undefined) await tx.plaintexts.put({ ...restored, at })
  const row = await tx.conversations.get(message.conversation)
  const isRepeated = message.seq <= (row?.beforeRewrite?.last ?? 0)
  return {
    ...message,
    ...decodeBody(body),
    ...(signer && { signer }),
    ...(isRepeated && { isRepeated }),
    at,
    encryption: 'opened',
  }
}

async function trackUndecrypted(tx: Tables, old: Message | undefined, now: Message): Promise<void> {
  if (isUndecrypted(now) === (old !== undefined && isUndecrypted(old))) return
  if (!isUndecrypted(now)) return tx.undecrypted.delete(keyOf(now))
  await tx.undecrypted.put({ conversation: now.conversation, seq: now.seq })
  await updateActiveBackup(tx, (state) => ({ ...state, undecrypted: state.undecrypted + 1 }))
}

/**
 * Applies a relation (an encrypted edit or reaction) to the message that it targets. This causes an
 * event if the relation arrived live, but not if it was loaded from the history.
 */
async function addRelation(
  tx: Tables,
  message: Message,
  relation: Relation,
  isLive: boolean,
): Promise<Message> {
  const { conversation, sender: by, text } = message
  if (!(await indexRelation(tx, message, relation))) return message
  const target = await tx.messages.get(numbered(conversation, relation.seq))
  if (target?.deleted || relation.seq < ((await tx.conversations.get(conversation))?.first ?? 1)) {
    await dropRelations(tx, conversation, relation.seq, relation.seq + 1)
    return { ...message, text: '' }
  }
  const changed = await refoldTarget(tx, target, relation, by)
  if (!changed || !isLive) return message
  const event = { conversation, seq: changed.seq, by, message: changed }
  if (relation.kind === 'edit')
    tx.updates.push({ type: 'updated', event: { ...event, text: changed.text } })
  else tx.updates.push({ type: 'reaction', event: { ...event, reaction: text } })
  return message
}

/**
 * Finds the latest edit or reaction (depending on `kind`) that `sender` has made to `target`,
 * applies it, and stores the result. Returns the updated target, or undefined if it did not change.
 */
async function refoldTarget(
  tx: Tables,
  target: Message | undefined,
  { kind }: Relation,
  sender: string,
): Promise<Message | undefined> {
  const changed = target && (await withLatestRelation(tx, target, kind, sender))
  if (!changed || changed === target) return undefined
  const marked = await tx.withSignerMark(changed)
  await tx.messages.put(marked)
  return marked
}

/**
 * Removes all that remains of a deleted message's content. `old` is the copy that was stored before
 * the deletion, if any.
 */
export async function onDeleted(
  tx: Tables,
  position: Position,
  old: Message | undefined,
): Promise<void> {
  const { conversation, seq } = position
  if (
    old?.encryption ||
    (await tx.conversations.get(conversation))?.encrypted ||
    (await tx.plaintexts.get(keyOf(position)))
  ) {
    await dropPlaintext(tx, position)
  }
  await dropRelations(tx, conversation, seq, seq + 1)
  if (old) await dropCachedFiles(tx, old)
  if (old) await indexReply(tx, old, { ...old, deleted: true })
  if (!old?.relation) return
  await unindexRelation(tx, old, old.relation)
  await refoldTarget(
    tx,
    await tx.messages.get(numbered(conversation, old.relation.seq)),
    old.relation,
    old.sender,
  )
}

async function dropCachedFiles(tx: Tables, { uris }: Message): Promise<void> {
  for (const uri of uris) await tx.files.delete(cacheKey(uri))
}

async function dropPlaintext(tx: Tables, position: Position): Promise<void> {
  await Promise.all([tx.plaintexts.delete(keyOf(position)), tx.undecrypted.delete(keyOf(position))])
  await queueDelete(tx, messageEntryId(position))
}

/**
 * Drops the content of the relations (encrypted edits and reactions) that refer to a message whose
 * `seq` is at least `from` and less than `to`. The relations stay hidden.
 */
function dropRelations(tx: Tables, id: ConversationId, from: number, to: number): Promise<void> {
  return tx.relations.forEach(between(id, from, to), async (relation) => {
    const message = await tx.messages.get(keyOf(relation))
    if (message) await tx.messages.put({ ...message, text: '' })
    await tx.relations.delete(relation.key)
    await dropPlaintext(tx, relation)
  })
}

/**
 * Deletes the messages before `first` from this device and from the key backup, because the cluster
 * no longer shows them.
 */
export async function expireBefore(tx: Tables, id: ConversationId, first: number): Promise<void> {
  if (first <= 1) return
  await dropRelations(tx, id, 0, first)
  for (const table of [tx.plaintexts, tx.undecrypted])
    await table.forEach(between(id, 0, first), (row) => dropPlaintext(tx, row))
  await tx.messages.forEach(between(id, 0, first), (message) => dropCachedFiles(tx, message))
  await tx.messages.delete(between(id, 0, first))
  await unindexBefore(tx, id, first)
}

/**
 * Removes the messages before `first` from this device only. The cluster and the key backup keep
 * them.
 */
export async function forgetBefore(tx: Tables, id: ConversationId, first: number): Promise<void> {
  for (const table of [tx.messages, tx.undecrypted, tx.relations])
    await table.delete(between(id, 0, first))
  await unindexBefore(tx, id, first)
}

/**
 * Corrects an encrypted conversation's preview and unread count, using its newest stored messages.
 *
 * The values in the cluster's list can be wrong. The cluster cannot read the messages, it counts
 * MLS handshakes as messages, and it trusts a sender's claim that a message is only an edit or a
 * reaction.
 */
export async function withStoredMessages(
  tx: Tables,
  row: Conversation,
  me: string,
): Promise<Conversation> {
  const recent = await tx.messages.getAll(
    between(row.id, Math.max(0, row.last - CHUNK_ROWS + 1), row.last + 1),
  )
  if (!recent.some(({ encryption }) => encryption)) return row
  const position = Math.max(row.read, row.first - 1)
  const after = recent.filter(({ seq }) => seq > position)
  const unread = after.filter((message) => isUnread(row, message, me))
  const atLeast = unread.length
  const atMost = Math.max(0, row.last - position - after.length) + atLeast
  const earlier = row.lastMessage && (await tx.messages.get(keyOf(row.lastMessage)))
  const lastMessage = [earlier, ...recent].findLast((message) => message && !isControl(message))
  const mentions = countMentions(unread, me)
  return {
    ...row,
    lastMessage,
    unread: Math.max(atLeast, Math.min(row.unread, atMost)),
    mentions: atMost === atLeast ? mentions : Math.max(mentions, row.mentions),
  }
}

export async function refreshConversation(
  tx: Tables,
  id: ConversationId,
  me: string,
): Promise<void> {
  const row = await tx.conversations.get(id)
  if (row) await tx.conversations.put(await withStoredMessages(tx, row, me))
}
