// The store transactions of the key backup. Each step of an upload or a restore is stored together
// with the position reached, so any tab can continue after a page closes.
//
// Each step is given the key id of the backup that it belongs to. It has no effect if the user has
// signed out since, or if another tab has replaced that backup.

import type { Problem } from '../errors.js'
import type { ConversationId } from '../ids.js'
import { applyBoundaries, lowerBoundary } from '../keys/boundary.js'
import { putMessage, refreshConversation } from '../message-store.js'
import { isUndecrypted, type Message } from '../records.js'
import {
  ALL_KEYS,
  CHUNK_ROWS,
  keyOf,
  type Plaintext,
  type Position,
  type RunTransaction,
  type Tables,
} from '../tables.js'
import { BATCH_ENTRIES_MAX } from './api.js'
import {
  activeBackup,
  messageEntryId,
  parseMessageEntryId,
  queueDelete,
  queuePut,
  unqueuePut,
  updateActiveBackup,
  type ActiveBackup,
  type BackupKeys,
  type BackupState,
  type QueuedEntry,
  type Restore,
} from './queue.js'

/** The cluster's limit on the bytes of data in one request. */
const BATCH_BYTES_MAX = 256 * 1024
/**
 * The most bytes that a backup entry needs in addition to the message's body. They hold the sender,
 * the message id, the signer, the nonce and the tag.
 */
const ENTRY_OVERHEAD_BYTES = 640
const DAMAGED_IDS_MAX = 1_000

/** A queued upload. `content` is undefined if the data to back up is no longer in the store. */
export interface Upload extends QueuedEntry {
  content: Plaintext | undefined
}
/** A downloaded entry. `content` is undefined if it is damaged. */
export interface Download {
  id: string
  content: Plaintext | undefined
  /** See `RestoredMessage`. */
  shownName?: string
}

const queued = (action: QueuedEntry['action']) => ({ from: `${action} `, to: `${action}!` })

export class BackupStore {
  constructor(private readonly run: RunTransaction) {}

  /**
   * Returns the stored state of the backup. Returns undefined if this device has not yet asked the
   * cluster about the backup.
   */
  state(): Promise<BackupState | undefined> {
    return this.run('read', (tx) => tx.meta.get('backup'))
  }

  /**
   * Like `state`, but `pending` also counts the identities that are waiting for upload. The
   * encryption module keeps those in a queue of its own.
   */
  progress(): Promise<BackupState | undefined> {
    return this.run('read', async (tx) => {
      const state = await tx.meta.get('backup')
      if (state?.status !== 'active') return state
      return { ...state, pending: state.pending + ((await tx.meta.get('identityUploads')) ?? 0) }
    })
  }

  /** Whether the backup lacks the user's identity or a verification. */
  async hasIdentityUploads(): Promise<boolean> {
    return ((await this.run('read', (tx) => tx.meta.get('identityUploads'))) ?? 0) > 0
  }

  /** Whether this device has any encrypted message in readable form. */
  hasPlaintexts(): Promise<boolean> {
    return this.run('read', async (tx) => (await tx.plaintexts.getAll(ALL_KEYS, 1)).length > 0)
  }

  /**
   * Starts using a backup that has `entries` entries. Those are restored first, and then everything
   * that the backup lacks is uploaded.
   */
  activate(user: string, keys: BackupKeys, entries: number): Promise<void> {
    return this.run('durable', async (tx) => {
      if ((await tx.meta.get('owner')) !== user) return
      const restore: Restore | undefined =
        entries > 0 ? { phase: 'entries', after: '', done: 0, total: 2 * entries } : undefined
      await reset(tx, {
        status: 'active',
        keys,
        restore,
        backlogBefore: ALL_KEYS.to,
        pending: 0,
        restored: 0,
        damaged: 0,
        undecrypted: 0,
      })
    })
  }

  /** Records that this device deleted the backup. */
  deactivate(user: string): Promise<void> {
    return this.run('durable', async (tx) => {
      if ((await tx.meta.get('owner')) === user) await reset(tx, { status: 'none' })
    })
  }

  /**
   * Records that the cluster's current backup is `remote`.
   *
   * `local` is the backup whose keys this device had when it asked the cluster. If the device has
   * switched to another backup since, the answer is ignored.
   */
  observe(user: string, local: string | undefined, remote: string | undefined): Promise<void> {
    return this.run('write', async (tx) => {
      const old = await tx.meta.get('backup')
      const current = old?.status === 'active' ? old.keys.keyId : undefined
      if (
        (await tx.meta.get('owner')) !== user ||
        current !== local ||
        (current && current === remote)
      )
        return
      const wasStopped = old?.status === 'active' || old?.stopped !== undefined
      await reset(tx, {
        status: remote ? 'locked' : 'none',
        stopped: !wasStopped ? undefined : remote ? 'replaced' : 'deleted',
      })
    })
  }

  #step<T>(
    keyId: string,
    body: (tx: Tables, state: ActiveBackup) => Promise<T>,
  ): Promise<T | undefined> {
    return this.run('write', async (tx) => {
      const state = await activeBackup(tx)
      return state?.keys.keyId === keyId ? body(tx, state) : undefined
    })
  }

  setProblem(keyId: string, problem: Problem | undefined): Promise<void> {
    return this.#step(keyId, (tx, state) => tx.meta.put('backup', { ...state, problem }))
  }

  /**
   * Queues the next chunk of older plaintexts for upload. These are the plaintexts that this device
   * already had when it started using the backup.
   */
  queueBacklog(keyId: string): Promise<void> {
    return this.#step(keyId, async (tx, { backlogBefore = '' }) => {
      const rows = await tx.plaintexts.getAll({ from: '', to: backlogBefore }, CHUNK_ROWS)
      for (const row of rows) if (row.backedUpTo !== keyId) await queuePut(tx, messageEntryId(row))
      await updateActiveBackup(tx, (state) => ({
        ...state,
        backlogBefore: rows[0] && keyOf(rows[0]),
      }))
    })
  }

  /** Returns as many queued deletions as fit in one request. */
  nextDeletions(): Promise<string[]> {
    return this.run('read', async (tx) =>
      (await tx.backupQueue.getAll(queued('delete'), BATCH_ENTRIES_MAX)).map(({ id }) => id),
    )
  }

  completeDeletions(keyId: string, ids: string[]): Promise<void> {
    return this.#step(keyId, async (tx) => {
      for (const id of ids) await tx.backupQueue.delete(`delete ${id}`)
    })
  }

  /** Returns as many queued uploads as fit in one request. */
  nextUploads(): Promise<Upload[]> {
    return this.run('read', async (tx) => {
      const uploads: Upload[] = []
      let bytes = 0
      for (const entry of await tx.backupQueue.getAll(queued('put'), BATCH_ENTRIES_MAX)) {
        const position = parseMessageEntryId(entry.id)
        const content = position && (await tx.plaintexts.get(keyOf(position)))
        if (content) bytes += ENTRY_OVERHEAD_BYTES + content.body.length
        if (bytes > BATCH_BYTES_MAX && uploads.length > 0) break
        uploads.push({ ...entry, content })
      }
      return uploads
    })
  }

  completeUploads(keyId: string, uploads: Upload[]): Promise<void> {
    return this.#step(keyId, async (tx) => {
      for (const { id, version } of uploads)
        if ((await tx.backupQueue.get(`put ${id}`))?.version === version) await unqueuePut(tx, id)
    })
  }

  /**
   * Stores downloaded entries and, in the same transaction, the position at which the restore
   * continues.
   */
  addDownloads(keyId: string, me: string, downloads: Download[], restore?: Restore): Promise<void> {
    return this.#step(keyId, async (tx) => {
      const filled = new Set<ConversationId>()
      for (const { id, content, shownName } of downloads) {
        if (!content) await countDamaged(tx, id)
        else if (await addPlaintext(tx, { ...content, backedUpTo: keyId }, shownName))
          filled.add(content.conversation)
      }
      for (const id of filled) await refreshConversation(tx, id, me)
      if (restore) await updateActiveBackup(tx, (state) => ({ ...state, restore }))
    })
  }

  /**
   * Finds the next plaintext whose message has to be fetched, during the `history` phase of a
   * restore. It examines up to one chunk of plaintexts, and advances the restore past those whose
   * messages are already stored.
   *
   * Returns that plaintext's position, and whether the message with the next seq is stored.
   */
  nextUnfetched(keyId: string): Promise<(Position & { hasSuccessor: boolean }) | undefined> {
    return this.#step(keyId, async (tx, state) => {
      if (state.restore?.phase !== 'history') return undefined
      const restore = { ...state.restore }
      const rows = await tx.plaintexts.getAll({ from: '', to: restore.before }, CHUNK_ROWS)
      let unfetched: Position | undefined
      for (const { conversation, seq } of rows.toReversed()) {
        if (!(await tx.messages.get(keyOf({ conversation, seq }))))
          unfetched = { conversation, seq }
        restore.done += 1
        if (unfetched) break
        restore.before = keyOf({ conversation, seq })
      }
      await tx.meta.put('backup', { ...state, restore: rows.length > 0 ? restore : undefined })
      return (
        unfetched && {
          ...unfetched,
          hasSuccessor: !!(await tx.messages.get(keyOf({ ...unfetched, seq: unfetched.seq + 1 }))),
        }
      )
    })
  }

  /**
   * Stores the messages that a restore fetched for the position `wanted`. If `messages` is empty,
   * the restore skips the rest of that conversation.
   */
  addHistory(keyId: string, me: string, wanted: Position, messages: Message[]): Promise<void> {
    return this.#step(keyId, async (tx) => {
      // Skip unencrypted messages, because they must pass the engine's check before they are
      // stored. A timeline fetches them later.
      const usable = messages.filter(
        ({ conversation, encryption, deleted }) =>
          conversation === wanted.conversation && (encryption || deleted),
      )
      for (const message of await applyBoundaries(tx, usable)) await putMessage(tx, message)
      await refreshConversation(tx, wanted.conversation, me)
      const before = keyOf(messages.length > 0 ? wanted : { ...wanted, seq: 0 })
      await updateActiveBackup(tx, (state) =>
        state.restore?.phase === 'history'
          ? { ...state, restore: { ...state.restore, before } }
          : state,
      )
    })
  }

  /**
   * Finds the last undecrypted message whose store key is below `before`. Returns a range of seqs
   * in its conversation that ends at that message and starts at an undecrypted message.
   *
   * The range is short enough for its backup entries to fit in one page.
   */
  nextUndecrypted(
    before: string,
  ): Promise<{ conversation: ConversationId; first: number; last: number } | undefined> {
    return this.run('read', async (tx) => {
      const [newest] = await tx.undecrypted.getAll({ from: '', to: before }, 1)
      if (!newest) return undefined
      const from = keyOf({ ...newest, seq: Math.max(0, newest.seq - BATCH_ENTRIES_MAX + 1) })
      const [oldest = newest] = await tx.undecrypted.getAll({ from, to: keyOf(newest) })
      return { conversation: newest.conversation, first: oldest.seq, last: newest.seq }
    })
  }
}

async function reset(tx: Tables, state: BackupState): Promise<void> {
  await Promise.all([
    tx.backupQueue.delete(ALL_KEYS),
    tx.meta.delete('damagedEntries'),
    tx.meta.put('backup', state),
  ])
}

/**
 * Counts a damaged entry. If this device has the message's plaintext, queues an upload that
 * replaces the entry.
 */
async function countDamaged(tx: Tables, id: string): Promise<void> {
  const known = (await tx.meta.get('damagedEntries')) ?? []
  if (known.includes(id)) return
  await tx.meta.put('damagedEntries', [...known, id].slice(-DAMAGED_IDS_MAX))
  await updateActiveBackup(tx, (state) => ({ ...state, damaged: state.damaged + 1 }))
  const position = parseMessageEntryId(id)
  if (position && (await tx.plaintexts.get(keyOf(position)))) await queuePut(tx, id)
}

/**
 * Stores a plaintext from the backup. Returns true if the store already has the corresponding
 * message, and that message had not been decrypted yet.
 */
async function addPlaintext(
  tx: Tables,
  plaintext: Plaintext,
  shownName?: string,
): Promise<boolean> {
  const { conversation } = plaintext
  // Record that encryption began at this message or earlier. The backup entry proves that the
  // message was encrypted, whatever the cluster's history now claims.
  await lowerBoundary(tx, conversation, plaintext.seq)
  const key = keyOf(plaintext)
  const id = messageEntryId(plaintext)
  const [message, known, row, deletion] = await Promise.all([
    tx.messages.get(key),
    tx.plaintexts.get(key),
    tx.conversations.get(conversation),
    tx.backupQueue.get(`delete ${id}`),
  ])
  // Delete the backup entry if its message was deleted or has expired. Also delete it if the
  // message is a stored edit or reaction that has no plaintext, because that means that its target
  // message is gone.
  if (
    deletion ||
    message?.deleted ||
    plaintext.seq < (row?.first ?? 1) ||
    (message?.relation && !known)
  ) {
    await queueDelete(tx, id)
    return false
  }
  if (known && message?.encryption === 'opened') {
    const isSame = known.sender === plaintext.sender && known.messageId === plaintext.messageId
    if (isSame && known.backedUpTo !== plaintext.backedUpTo)
      await tx.plaintexts.put({ ...known, backedUpTo: plaintext.backedUpTo })
    return false
  }
  if (message && !isUndecrypted(message)) return false
  await tx.plaintexts.put(plaintext)
  if (shownName) await tx.secrets.put({ conversation, name: shownName, value: new Uint8Array() })
  if (message) await putMessage(tx, message)
  return message !== undefined
}
