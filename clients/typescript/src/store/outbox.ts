// The outbox: the messages and operations that wait to be sent. Any tab may add to it, but only the
// leader tab sends from it.
//
// Order numbers are assigned inside transactions, which the storage serializes across tabs.

import type { StoreRecord } from '../core.js'
import { invalid, localProblem, SynodError } from '../errors.js'
import type { ConversationId } from '../ids.js'
import { requireEncryptionSupport } from '../keys/module.js'
import {
  newConversation,
  renumber,
  type Conversation,
  type MessageOp,
  type OutgoingMessage,
  type Upload,
} from '../records.js'
import { toRelation } from '../relations.js'
import {
  draftKey,
  numbered,
  type RunTransaction,
  type StoreUpdate,
  type Tables,
} from '../tables.js'
import { updateConversation } from './conversations.js'

export interface Outbox {
  messages: OutgoingMessage[]
  ops: MessageOp[]
}

const TARGET_DELETED = localProblem('message_deleted', 'The message was deleted.')
const UNKNOWN_OUTCOME = localProblem(
  'unknown_outcome',
  'You were signed out while this was being sent. It may have arrived.',
  { unknown: true },
)

export class OutboxStore {
  constructor(private readonly run: RunTransaction) {}

  /** Returns all queued messages and operations, in the order they were queued. */
  all(): Promise<Outbox> {
    return this.run('read', readOutbox)
  }

  /**
   * Adds a message to the outbox and assigns its order number. The message is stored durably when
   * this resolves.
   *
   * If the same message is already pending, this has no effect. If it has failed, it is replaced.
   * `check` may throw to refuse the message.
   */
  enqueue(
    draft: Omit<OutgoingMessage, 'order' | 'place' | 'tried'>,
    { keepDraft = false, check = (_row: Conversation) => {} } = {},
  ): Promise<void> {
    return this.run('durable', async (tx) => {
      const pending = await tx.outbox.get(draft.id)
      if (pending && !pending.failed) {
        if (pending.conversation === draft.conversation && pending.text === draft.text) return
        throw invalid('messageId', 'is the id of another pending message')
      }
      const row =
        (await tx.conversations.get(draft.conversation)) ??
        newConversation(draft.conversation, draft.peer)
      check(row)
      if (row.encrypted) requireEncryptionSupport() // It would wait for keys forever.
      await tx.outbox.put({
        ...draft,
        order: row.nextOrder,
        place: await nextPosition(tx),
        tried: false,
      })
      await tx.conversations.put({
        ...row,
        nextOrder: row.nextOrder + 1,
        at: Math.max(row.at, draft.at),
        ...(!keepDraft && { draft: '', draftFiles: undefined, draftReplyTo: undefined }),
        ...(row.hidden && { hidden: false }),
      })
      if (!keepDraft && row.draftFiles) await tx.meta.delete(draftKey(row.id))
    })
  }

  /** Queues an operation. In an encrypted conversation, an edit or a reaction is queued as a message. */
  enqueueOp(op: Omit<MessageOp, 'place'>): Promise<void> {
    return this.run('durable', async (tx) => {
      const [row, target] = await Promise.all([
        tx.conversations.get(op.conversation),
        tx.messages.get(numbered(op.conversation, op.seq)),
      ])
      const isEncrypted = row?.encrypted || row?.encryptionRequested || target?.encryption
      if (row && isEncrypted && (op.kind === 'edit' || op.kind === 'react'))
        await enqueueRelation(tx, row, op)
      else await tx.operations.put({ ...op, place: await nextPosition(tx) })
    })
  }

  /**
   * Moves a refused message to the end of the outbox, to be sent again. The cluster definitely did
   * not store it, so its id can be reused.
   */
  retry(id: string): Promise<void> {
    return this.run('durable', async (tx) => {
      const message = await tx.outbox.get(id)
      const row = message && (await tx.conversations.get(message.conversation))
      if (!message?.failed || !row) return
      const { failed: _, sealed: __, ...again } = message
      await tx.outbox.put({
        ...again,
        tried: false,
        order: row.nextOrder,
        place: await nextPosition(tx),
      })
      await tx.conversations.put({ ...row, nextOrder: row.nextOrder + 1 })
    })
  }

  /** Removes a message that was never sent or was refused. Returns whether it was removed. */
  discard(id: string): Promise<boolean> {
    return this.run('durable', async (tx) => {
      const message = await tx.outbox.get(id)
      if (!message || (message.tried && !message.failed)) return false
      await tx.outbox.delete(id)
      if (!message.failed) await renumberOutbox(tx, message.conversation, message.order)
      return true
    })
  }

  /**
   * Removes the unsent encrypted edits and reactions whose target is deleted, expired or about to
   * be deleted.
   *
   * The cluster cannot read such a relation, so it cannot refuse it. Sending an edit would give the
   * members text that the user has deleted.
   */
  dropObsoleteRelations(): Promise<StoreUpdate[]> {
    return this.run('write', async (tx) => {
      const { messages, ops } = await readOutbox(tx)
      // Go from the last message to the first. Removing a message renumbers the messages after it.
      // In this direction, a removal never changes the order number of a message that is still to
      // be visited.
      for (const { id, conversation, order, relation, tried } of messages.toReversed()) {
        if (!relation || tried) continue
        const isObsolete =
          ops.some(
            (op) =>
              op.kind === 'delete' && op.conversation === conversation && op.seq === relation.seq,
          ) ||
          (await tx.messages.get(numbered(conversation, relation.seq)))?.deleted ||
          relation.seq < ((await tx.conversations.get(conversation))?.first ?? 1)
        if (!isObsolete) continue
        await tx.outbox.delete(id)
        if (order > 0) await renumberOutbox(tx, conversation, order)
        tx.updates.push({
          type: 'settled',
          event: { id, problem: TARGET_DELETED, isOperation: true },
        })
      }
      return tx.updates
    })
  }

  /** Saves the state of an attachment upload, so that any tab can resume it. */
  saveUploadState(id: string, at: number, upload: Upload): Promise<void> {
    return this.run('write', (tx) =>
      updateOutgoing(tx, id, (old) => ({
        ...old,
        files: old.files.map((file, other) => (other === at ? { ...file, upload } : file)),
      })),
    )
  }
}

export async function readOutbox(tx: Tables): Promise<Outbox> {
  const [messages, ops] = await Promise.all([tx.outbox.getAll(), tx.operations.getAll()])
  const byPlace = (a: { place: number }, b: { place: number }) => a.place - b.place
  return { messages: messages.sort(byPlace), ops: ops.sort(byPlace) }
}

async function nextPosition(tx: Tables): Promise<number> {
  const place = ((await tx.meta.get('place')) ?? 0) + 1
  await tx.meta.put('place', place)
  return place
}

export async function updateOutgoing(
  tx: Tables,
  id: string,
  modify: (old: OutgoingMessage) => OutgoingMessage,
): Promise<void> {
  const message = await tx.outbox.get(id)
  if (message) await tx.outbox.put(modify(message))
}

/** Queues an edit or a reaction as an encrypted message. Throws if the other members would ignore it. */
async function enqueueRelation(
  tx: Tables,
  row: Conversation,
  op: Omit<MessageOp, 'place'>,
): Promise<void> {
  const relation = toRelation(
    op,
    await tx.messages.get(numbered(row.id, op.seq)),
    (await tx.meta.get('owner')) ?? '',
  )
  const message = {
    id: op.id,
    conversation: row.id,
    peer: row.peer,
    text: op.text,
    replyTo: 0,
    files: [],
    at: Date.now(),
    relation,
  }
  await tx.outbox.put({
    ...message,
    order: row.nextOrder,
    place: await nextPosition(tx),
    tried: false,
  })
  await tx.conversations.put({ ...row, nextOrder: row.nextOrder + 1 })
}

export async function applyFailed(
  tx: Tables,
  { id, problem }: Extract<StoreRecord, { type: 'failed' }>,
): Promise<void> {
  const message = await tx.outbox.get(id)
  tx.updates.push({
    type: 'settled',
    event: { id, problem, ...(message?.relation && { isOperation: true }) },
  })
  if (!message) return
  if (message.relation) return tx.outbox.delete(id) // Like any refused operation, it is not kept for a retry.
  await tx.outbox.put({ ...message, failed: problem })
  // The cluster did not allow the user to post, so the stored role may be out of date. Forget the
  // role.
  //
  // A stored role can become outdated when the user leaves and joins again. That resets the role,
  // and no change is delivered to say so.
  if (problem.code === 'posting_not_allowed')
    await updateConversation(tx, message.conversation, (old) => ({
      ...old,
      canPost: false,
      capabilities: undefined,
      role: undefined,
      roleAsOf: undefined,
    }))
}

export async function applyOpCompleted(
  tx: Tables,
  { id, problem }: Extract<StoreRecord, { type: 'opCompleted' }>,
): Promise<void> {
  const op = await tx.operations.get(id)
  await tx.operations.delete(id)
  const row = op && (await tx.conversations.get(op.conversation))
  if (row && problem?.code === 'encrypted_only') {
    // The conversation became encrypted while the operation was queued. Queue the operation again
    // as an encrypted message.
    try {
      return await enqueueRelation(tx, row, op)
    } catch (error) {
      if (!(error instanceof SynodError)) throw error
      problem = error.problem
    }
  }
  tx.updates.push({ type: 'settled', event: { id, problem, isOperation: true } })
}

/** Renumbers a conversation's queued messages with order `from` or higher, starting at `next`. */
export async function renumberOutbox(
  tx: Tables,
  conversation: ConversationId,
  next: number,
  from = next,
): Promise<void> {
  const all = await tx.outbox.getAll()
  const renumbered = renumber(
    all.filter((item) => item.conversation === conversation && item.order >= from),
    next,
  )
  for (const item of renumbered) await tx.outbox.put(item)
  await updateConversation(tx, conversation, (row) => ({
    ...row,
    nextOrder: next + renumbered.length,
  }))
}

/**
 * Takes over the outbox for a new session.
 *
 * A new session is a new device, so order numbers restart. It is unknown whether the cluster stored
 * the messages that the old device had already attempted, so those are marked as failed with an
 * unknown outcome. The exception is an encrypted edit or reaction, which is sent again because
 * repeating it changes nothing.
 */
export async function adoptOutbox(tx: Tables): Promise<void> {
  const outbox = await tx.outbox.getAll()
  for (const row of await tx.conversations.getAll()) {
    const waiting = outbox.filter((item) => item.conversation === row.id && !item.failed)
    const attempted = waiting.filter((item) => item.tried && !item.relation)
    for (const item of attempted) await tx.outbox.put({ ...item, failed: UNKNOWN_OUTCOME })
    const unattempted = renumber(
      waiting.filter((item) => !attempted.includes(item)),
      1,
    )
    for (const { sealed: _, ...item } of unattempted) await tx.outbox.put({ ...item, tried: false })
    await tx.conversations.put({ ...row, nextOrder: unattempted.length + 1, pausedBy: undefined })
  }
}
