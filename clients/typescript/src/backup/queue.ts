// The stored state of the key backup, and the queue of entries to upload or delete.
//
// An entry is queued in the same transaction that changes the data it backs up, so no change is
// lost when a page closes.

import { sha256 } from '@noble/hashes/sha2.js'
import type { Problem } from '../errors.js'
import { generateId, toHex } from '../ids.js'
import type { Position, Tables } from '../tables.js'

/** The cluster's limit on the length of an entry's id. */
const ENTRY_ID_BYTES_MAX = 160
export const IDENTITY_PREFIX = 'i/'

/** The keys that a device derives from a recovery key and stores. `key` is the AES-256-GCM key. */
export interface BackupKeys {
  keyId: string
  key: Uint8Array
}

/**
 * The progress of a restore, which has two phases.
 *
 * The phase `entries` downloads the backup's entries. It resumes after the entry id `after`.
 *
 * The phase `history` fetches the messages that those entries belong to. It goes through the stored
 * plaintexts in descending order of store key, and resumes below the key `before`.
 *
 * Each phase adds the number of entries to `done`.
 */
export type Restore = { done: number; total: number } & (
  { phase: 'entries'; after: string } | { phase: 'history'; before: string }
)

/** The state of the key backup on a device that has the backup's keys. */
export interface ActiveBackup {
  status: 'active'
  keys: BackupKeys
  /** The number of queued uploads. */
  pending: number
  restored: number
  damaged: number
  /**
   * Increases with each message that could not be decrypted. An increase prompts a search of the
   * backup for the missing plaintexts.
   */
  undecrypted: number
  restore?: Restore | undefined
  /**
   * The position in the backlog, which consists of the plaintexts that this device stored before it
   * started using the backup. The plaintexts whose store key is below this value have not been
   * queued for upload yet.
   */
  backlogBefore?: string | undefined
  /** Why the last attempt failed. */
  problem?: Problem | undefined
}

export type BackupState =
  ActiveBackup | { status: 'none' | 'locked'; stopped?: 'replaced' | 'deleted' | undefined }

/**
 * A queued upload or deletion. If `version` has changed when an upload finishes, the entry was
 * queued again in the meantime.
 */
export interface QueuedEntry {
  action: 'put' | 'delete'
  id: string
  version: string
}

export function messageEntryId({ conversation, seq }: Position): string {
  return `m/${conversation}/${seq.toString(16).padStart(16, '0')}`
}

/**
 * Returns the id of the entry for a user's identity. A user id that would make it too long is
 * replaced by its hash. User ids are ASCII, so their length equals their size in bytes.
 */
export function identityEntryId(user: string): string {
  const id = IDENTITY_PREFIX + user
  return id.length <= ENTRY_ID_BYTES_MAX
    ? id
    : `${IDENTITY_PREFIX} ${toHex(sha256(new TextEncoder().encode(user)))}`
}

/** The inverse of `messageEntryId`; undefined for any other id. */
export function parseMessageEntryId(id: string): Position | undefined {
  const [, conversation, seq] = /^m\/([0-9a-f]{32})\/([0-9a-f]{16})$/.exec(id) ?? []
  return conversation && seq ? { conversation, seq: parseInt(seq, 16) } : undefined
}

export async function activeBackup(tx: Tables): Promise<ActiveBackup | undefined> {
  const state = await tx.meta.get('backup')
  return state?.status === 'active' ? state : undefined
}

export async function updateActiveBackup(
  tx: Tables,
  modify: (old: ActiveBackup) => ActiveBackup,
): Promise<void> {
  const state = await activeBackup(tx)
  if (state) await tx.meta.put('backup', modify(state))
}

/** Queues an upload, if this device has the backup's keys. */
export async function queuePut(tx: Tables, id: string): Promise<void> {
  const state = await activeBackup(tx)
  if (!state) return
  if (!(await tx.backupQueue.get(`put ${id}`)))
    await tx.meta.put('backup', { ...state, pending: state.pending + 1 })
  await tx.backupQueue.put({ action: 'put', id, version: generateId() })
}

export async function unqueuePut(tx: Tables, id: string): Promise<void> {
  if (!(await tx.backupQueue.get(`put ${id}`))) return
  await tx.backupQueue.delete(`put ${id}`)
  await updateActiveBackup(tx, (state) => ({ ...state, pending: state.pending - 1 }))
}

/**
 * Queues the deletion of an entry, which replaces any queued upload of it. Does nothing unless this
 * device has the backup's keys.
 */
export async function queueDelete(tx: Tables, id: string): Promise<void> {
  if (!(await activeBackup(tx))) return
  await unqueuePut(tx, id)
  await tx.backupQueue.put({ action: 'delete', id, version: '' })
}
