// The tables of the device's store: their row types and keys, and a scan in bounded chunks.

import type { BackupState, QueuedEntry } from './backup/queue.js'
import { boundContent } from './bounds.js'
import type { Problem } from './errors.js'
import { attachmentUri, fileKey } from './files/uri.js'
import type { ConversationId } from './ids.js'
import type { Invitation } from './invitations.js'
import type { Secret } from './keys/module-types.js'
import {
  secretKey,
  withSignerMark,
  type Contact,
  type ConversationKeys,
  type EncryptionRequest,
} from './keys/store.js'
import { indexKeys, type IndexEntry } from './list/keys.js'
import type { ListState } from './list/state.js'
import type { EntryEdit } from './list/edits.js'
import type { MigrationMeta } from './migration/formats.js'
import { markBounded, readBounded, withMentionCount } from './migration/rows.js'
import type { ProfileRow } from './profiles/store.js'
import {
  wasEncrypted,
  type Change,
  type Conversation,
  type Message,
  type MessageOp,
  type OutgoingFile,
  type OutgoingMessage,
  type Signer,
} from './records.js'
import type { StoredRelation } from './relations.js'
import { preloading, type PreloadingTransaction } from './storage/preloading.js'
import {
  TABLES,
  type KeyRange,
  type Table,
  type Transaction,
  type TransactionMode,
} from './storage/storage.js'
import type { StoredThread } from './thread-index.js'
import type { ClientEvents, IdentityStatus, Policies, UnreadTotal } from './types.js'

/**
 * The signed-in user and their tokens. The access token is due for renewal at `renewAt`, by the
 * local clock. `refresh` is empty if the access token comes from an external issuer.
 */
export interface Session {
  user: string
  device: string
  access: string
  refresh: string
  renewAt: number
  /**
   * The installation id, if `device` is derived from it. It must then be sent with every use of
   * `access`.
   */
  installation?: string
  /**
   * The token's `sub` claim. This field is set only if the application passed the `sub` claim as
   * `userId`, although the cluster takes the user's id from another claim.
   */
  subject?: string
}

type StoredEventType = 'message' | 'updated' | 'deleted' | 'reaction' | 'receipt' | 'conversation'

/** What a write changed: a public event, or the cluster's response to a message or operation. */
export type StoreUpdate =
  | { [Type in StoredEventType]: { type: Type; event: ClientEvents[Type] } }[StoredEventType]
  | {
      type: 'settled'
      event: { id: string; message?: Message; problem?: Problem | undefined; isOperation?: boolean }
    }
  /** The profiles of these users were stored. */
  | { type: 'profiles'; event: { users: string[] } }

/** Names a message. */
export interface Position {
  conversation: ConversationId
  seq: number
}

/**
 * The encoded body of an encrypted message, which this device decrypted, sent or restored.
 * `backedUpTo` is the id of the key backup that is known to have it.
 */
export interface Plaintext extends Position {
  sender: string
  messageId: string
  body: Uint8Array
  signer?: Signer | undefined
  backedUpTo?: string
  /**
   * The timestamp that the message had when it was first stored. It stays the same if the history
   * is rewritten.
   */
  at?: number
}

/** The rows of the table `meta` that are short lists. */
export interface MetaLists {
  /** The invitations that this device created, newest first. */
  invitations: Invitation[]
  /** The ids of the users whom this user has blocked, sorted. */
  blocked: string[]
}

/** The rows of the table `meta`. */
interface Meta extends MetaLists, MigrationMeta {
  session: Session
  /** The user whose data is stored. */
  owner: string
  installation: string
  resume: string
  /** The outbox position that was assigned last. */
  place: number
  encryptionRequests: EncryptionRequest[]
  list: ListState
  /**
   * The list position at which the scan for encrypted conversations continues. It is null once the
   * scan has finished.
   */
  encryptedScan: string | null
  unreadTotal: UnreadTotal
  policies: Policies
  /** The edits of list entries that the cluster has yet to store, oldest first. */
  entryEdits: EntryEdit[]
  /**
   * The files of a conversation's draft. They are kept out of the conversation's row, because that
   * row is read often.
   */
  [key: `draft/${ConversationId}`]: OutgoingFile[]
  /**
   * Edits, deletions and reactions that arrived before the message that they refer to was stored.
   * They are kept because that message may still be in the outbox.
   */
  earlyChanges: Change[]
  backup: BackupState
  identity: Omit<IdentityStatus, 'loading'>
  /** How many identities and verifications the key backup lacks. */
  identityUploads: number
  /** The user has had an encrypted conversation. */
  hasEncrypted: boolean
  /** The ids of the backup's damaged entries, so that each is counted once. */
  damagedEntries: string[]
}

export const ALL_KEYS: KeyRange = { from: '', to: '\uffff' }
/** Rows that a scan holds in memory at a time. */
export const CHUNK_ROWS = 200

/** Returns the key of a message or change. Keys sort like their numbers, and Infinity sorts last. */
export function numbered(id: string, number: number): string {
  return `${id}/${number === Infinity ? '~' : String(number).padStart(16, '0')}`
}

/** The keys from `from` up to, but not including, `to`. */
export function between(id: string, from: number, to: number): KeyRange {
  return { from: numbered(id, from), to: numbered(id, to) }
}

export function draftKey(id: ConversationId): `draft/${ConversationId}` {
  return `draft/${id}`
}

export function keyOf({ conversation, seq }: Position): string {
  return numbered(conversation, seq)
}

/**
 * Returns a cached file's key. It includes the decryption key, so that a message that names the
 * same asset with a wrong decryption key cannot replace the cached contents.
 */
export function cacheKey(uri: string): string {
  return attachmentUri(uri.split(/[?#]/)[0] ?? uri, fileKey(uri), {})
}

function boundPreview(row: Conversation): Conversation {
  const counted = withMentionCount(row)
  const { lastMessage } = row
  if (!lastMessage) return counted
  // Do not use a plaintext message as the preview of an encrypted conversation. A node can forge
  // messages before the start of encryption, and a preview has no room for a warning about that.
  const isUnproven = wasEncrypted(row) && !lastMessage.encryption && !lastMessage.deleted
  return { ...counted, lastMessage: isUnproven ? undefined : boundContent(lastMessage) }
}

/**
 * Opens a table. `bound` enforces the limits on the content that a sender can put into a row, and
 * is applied when the row is written.
 */
function openTable<Row>(
  tx: PreloadingTransaction,
  name: Table,
  keyOfRow: (row: Row) => string,
  bound?: (row: Row) => Row,
) {
  const toStored = (row: Row) => (bound ? markBounded(bound(row)) : row)
  const fromStored = (stored: unknown) =>
    bound && stored ? readBounded(stored, bound) : (stored as Row)
  const getAll = async (range = ALL_KEYS, limit?: number) =>
    (await tx.scan(name, range, limit)).map(fromStored)
  return {
    getAll,
    get: async (key: string): Promise<Row | undefined> => fromStored(await tx.get(name, key)),
    /**
     * Reads all rows of `range` in one request and caches them. Later calls of `get` for keys in
     * that range are served from the cache.
     */
    preload: (range: KeyRange) => tx.preload(name, range, keyOfRow),
    put: (row: Row) => tx.put(name, keyOfRow(row), toStored(row)),
    delete: (keys: string | KeyRange) => tx.delete(name, keys),
    /** Visits the rows of a range from the highest key down. `visit` may change or delete them. */
    async forEach(
      { from, to }: KeyRange,
      visit: (row: Row) => Promise<void> | void,
    ): Promise<void> {
      for (;;) {
        const rows = await getAll({ from, to }, CHUNK_ROWS)
        for (const row of rows.toReversed()) await visit(row)
        if (rows.length < CHUNK_ROWS) return
        to = keyOfRow(rows[0]!)
      }
    },
  }
}

type MarkMessage = (message: Message) => Promise<Message>

/**
 * Opens the table of messages. Whether a message is from an unapproved device can change over time,
 * so that flag is computed whenever the message is read.
 */
function openMessages(tx: PreloadingTransaction, mark: MarkMessage) {
  const table = openTable<Message>(tx, 'messages', keyOf, boundContent)
  const isSigned = (message: Message | undefined): message is Message =>
    (message?.signer ?? message?.editSigner ?? message?.reactionSigners) !== undefined
  return {
    ...table,
    async get(key: string): Promise<Message | undefined> {
      const message = await table.get(key)
      return isSigned(message) ? mark(message) : message
    },
    async getAll(range = ALL_KEYS, limit?: number): Promise<Message[]> {
      const messages = await table.getAll(range, limit)
      return messages.some(isSigned) ? Promise.all(messages.map(mark)) : messages
    },
  }
}

/** Opens the table of conversations. Every write to it also updates `listIndex`. */
function openConversations(tx: PreloadingTransaction, mark: MarkMessage) {
  const table = openTable<Conversation>(tx, 'conversations', (row) => row.id, boundPreview)
  /**
   * The current `listIndex` keys of each conversation that this transaction has read or written. A
   * write must replace the old keys, and this cache saves it from reading the old row to find them.
   */
  const known = new Map<ConversationId, string[]>()
  const get = async (id: ConversationId) => {
    const row = await table.get(id)
    if (!known.has(id)) known.set(id, indexKeys(row))
    return row?.lastMessage?.encryption ? { ...row, lastMessage: await mark(row.lastMessage) } : row
  }
  return {
    get,
    getAll: table.getAll,
    async put(row: Conversation): Promise<void> {
      if (!known.has(row.id)) await get(row.id)
      const old = known.get(row.id)!
      const keys = indexKeys(row)
      known.set(row.id, keys)
      for (const key of old) if (!keys.includes(key)) await tx.delete('listIndex', key)
      const entry: IndexEntry = { id: row.id, at: row.at }
      for (const key of keys) if (!old.includes(key)) await tx.put('listIndex', key, entry)
      await table.put(row)
    },
    /** Returns the index entries of a range; with `limit`, only those with the highest keys. */
    index: (range: KeyRange, limit?: number) =>
      tx.scan('listIndex', range, limit) as Promise<IndexEntry[]>,
  }
}

/**
 * Wraps a transaction in typed tables that know their keys, and collects the updates that the
 * transaction makes.
 */
export function openTables(transaction: Transaction) {
  const tx = preloading(transaction)
  const contacts = openTable<Contact>(tx, 'contacts', (row) => row.user)
  const contactReads = new Map<string, Promise<Contact | undefined>>()
  const mark: MarkMessage = (message) =>
    withSignerMark(message, (user) => {
      if (!contactReads.has(user)) contactReads.set(user, contacts.get(user))
      return contactReads.get(user)!
    })
  return {
    withSignerMark: mark,
    messages: openMessages(tx, mark),
    changes: openTable<Change>(tx, 'changes', (row) => numbered(row.conversation, row.number)),
    conversations: openConversations(tx, mark),
    outbox: openTable<OutgoingMessage>(tx, 'outbox', (row) => row.id),
    operations: openTable<MessageOp>(tx, 'operations', (row) => row.id),
    files: openTable<{ uri: string; blob: Blob; at: number }>(tx, 'files', (row) => row.uri),
    keys: openTable<ConversationKeys>(tx, 'keys', (row) => row.id),
    secrets: openTable<Secret>(tx, 'secrets', secretKey),
    plaintexts: openTable<Plaintext>(tx, 'plaintexts', keyOf),
    /** The stored messages that this device could not decrypt. */
    undecrypted: openTable<Position>(tx, 'undecrypted', keyOf),
    relations: openTable<StoredRelation>(tx, 'relations', (row) => row.key),
    threads: openTable<StoredThread>(tx, 'threads', keyOf),
    contacts,
    backupQueue: openTable<QueuedEntry>(tx, 'backupQueue', (row) => `${row.action} ${row.id}`),
    profiles: openTable<ProfileRow>(tx, 'profiles', (row) => row.userId),
    meta: {
      get: <Key extends keyof Meta>(key: Key) =>
        tx.get('meta', key) as Promise<Meta[Key] | undefined>,
      put: <Key extends keyof Meta>(key: Key, value: Meta[Key]) => tx.put('meta', key, value),
      preload: (key: keyof Meta) => tx.preload('meta', { from: key, to: `${key}\0` }, () => key),
      delete: (key: keyof Meta) => tx.delete('meta', key),
    },
    async clear() {
      for (const name of TABLES) await tx.delete(name, ALL_KEYS)
    },
    updates: [] as StoreUpdate[],
    /**
     * Caches, for each conversation, the highest sequence number that any encrypted edit or
     * reaction refers to.
     */
    lastTargets: new Map<ConversationId, number>(),
  }
}
export type Tables = ReturnType<typeof openTables>

/** Runs `body` in one transaction. */
export type RunTransaction = <T>(
  mode: TransactionMode,
  body: (tx: Tables) => Promise<T>,
) => Promise<T>

/**
 * Returns the next chunk of a conversation's stored messages whose seqs are at least `from` and
 * below `before`, newest first. Returns an empty array at the end.
 *
 * It reads a range of keys, which is much faster than using a cursor.
 */
export async function messageChunk(
  tx: Tables,
  id: ConversationId,
  from: number,
  before: number,
): Promise<Message[]> {
  const [newest] = await tx.messages.getAll(between(id, from, before), 1)
  return newest
    ? (
        await tx.messages.getAll(between(id, Math.max(from, newest.seq - CHUNK_ROWS + 1), before))
      ).reverse()
    : []
}
