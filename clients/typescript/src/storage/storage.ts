// The interface between the client and the place where it keeps its data.

/** The tables that a storage must provide. */
export const TABLES = [
  'meta',
  'conversations',
  'messages',
  'changes',
  'outbox',
  'operations',
  'files',
  'keys',
  'plaintexts',
  'undecrypted',
  'relations',
  'contacts',
  'backupQueue',
  'profiles',
  'threads',
  'listIndex',
  'secrets',
] as const
export type Table = (typeof TABLES)[number]

/** The keys from `from` (inclusive) to `to` (exclusive), compared as strings. */
export interface KeyRange {
  from: string
  to: string
}

/** Values are anything that `structuredClone` accepts, and must be copied on the way in and out. */
export interface Transaction {
  get(table: Table, key: string): Promise<unknown>
  put(table: Table, key: string, value: unknown): Promise<void>
  /** Returns the values in a range in key order; with `limit`, only those with the highest keys. */
  scan(table: Table, range: KeyRange, limit?: number): Promise<unknown[]>
  delete(table: Table, keys: string | KeyRange): Promise<void>
}

/** `durable` is a write that must survive a power loss once it has resolved. */
export type TransactionMode = 'read' | 'write' | 'durable'

/** An ordered key-value store with transactions. It holds the data of one user at a time. */
export interface ClientStorage {
  /** Whether the data outlives the process. */
  readonly persistent: boolean
  /** Set if the storage is too small or too slow to keep downloaded files. */
  readonly skipsFileCache?: boolean
  /**
   * Set if other browser tabs can open the same data. Clients whose storages have the same
   * `sharedName` share one connection.
   */
  readonly sharedName?: string
  /**
   * Runs `body` in isolation from other transactions, and undoes its writes if it throws.
   *
   * `body` only awaits calls on the transaction that it is given. The storage may undo an attempt
   * and then run `body` again.
   */
  transaction<T>(mode: TransactionMode, body: (transaction: Transaction) => Promise<T>): Promise<T>
  /** Releases resources. A later transaction opens the storage again. */
  close(): void
}
