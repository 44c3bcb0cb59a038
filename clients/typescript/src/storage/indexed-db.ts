// Storage in a browser's IndexedDB, with one object store for each table.

import { openDB, unwrap, type IDBPDatabase, type IDBPTransaction } from 'idb'
import { migrateSchema } from '../migration/indexed-db.js'
import { TABLES, type ClientStorage, type KeyRange, type Transaction } from './storage.js'

/**
 * A scan with a limit of at least this many rows is assumed not to reach its limit, because the
 * scanned range usually has fewer rows. Such a scan first tries to read the whole range in one
 * request.
 */
const RARELY_REACHED_LIMIT = 1_000

/**
 * The version of the IndexedDB schema. Raise it to add a table or to migrate rows. The data of
 * every release must survive the upgrade (see frozen.test.ts).
 */
const SCHEMA_VERSION = 7

/**
 * A promise that is pending while the browser has frozen the page. In a frozen page, Chromium
 * delays timers and IndexedDB events, but still delivers broadcast messages.
 */
let resumed: Promise<unknown> | undefined
function waitForResume(): void {
  resumed = new Promise((resolve) => document.addEventListener('resume', resolve, { once: true }))
}

/**
 * Returns the storage in the IndexedDB database `name`, which all tabs of an origin share.
 *
 * An open transaction of a frozen page would block the other tabs. So a transaction is aborted when
 * its page freezes, and runs again when the page resumes.
 *
 * The exception is a `durable` transaction, such as one that queues a message. It is not aborted,
 * because another user might have signed in by the time that it would run again.
 */
export function indexedDbStorage(name: string): ClientStorage {
  globalThis.document?.addEventListener('freeze', waitForResume)
  let opening: Promise<IDBPDatabase> | undefined
  const close = () => {
    opening?.then(
      (db) => db.close(),
      () => {},
    )
    opening = undefined
  }
  const open = () =>
    openDB(name, SCHEMA_VERSION, {
      upgrade: migrateSchema,
      blocking: close, // A newer page needs to upgrade the schema.
      terminated: close,
    })
  const transaction: ClientStorage['transaction'] = async (mode, body) => {
    await resumed
    const db = await (opening ??= open())
    const tx = db.transaction([...TABLES], mode === 'read' ? 'readonly' : 'readwrite', {
      durability: mode === 'durable' ? 'strict' : 'default',
    })
    const abort = () => {
      try {
        tx.abort()
      } catch {
        /* It has ended, or is committing. */
      }
    }
    let wasFrozen = false
    const onFreeze = () => {
      wasFrozen = true
      abort()
    }
    if (mode !== 'durable') globalThis.document?.addEventListener('freeze', onFreeze)
    try {
      const [result] = await Promise.all([body(wrap(tx as WriteTransaction)), tx.done])
      return result
    } catch (error) {
      abort()
      if (!wasFrozen) throw error
      return transaction(mode, body)
    } finally {
      globalThis.document?.removeEventListener('freeze', onFreeze)
    }
  }
  return { persistent: true, sharedName: name, close, transaction }
}

type WriteTransaction = IDBPTransaction<unknown, string[], 'readwrite'>

const bounds = ({ from, to }: KeyRange) => IDBKeyRange.bound(from, to, false, true)

function wrap(tx: WriteTransaction): Transaction {
  // Writes do not wait for their results: requests run in order, and a failed one aborts the transaction.
  const native = unwrap(tx)
  return {
    get: (table, key) => tx.objectStore(table).get(key),
    async put(table, key, value) {
      native.objectStore(table).put(value, key)
    },
    async delete(table, keys) {
      if (typeof keys === 'string') native.objectStore(table).delete(keys)
      else if (keys.from < keys.to) native.objectStore(table).delete(bounds(keys))
    },
    async scan(table, range, limit) {
      if (range.from >= range.to) return []
      if (limit === undefined) return tx.objectStore(table).getAll(bounds(range))
      // A cursor needs one request for each row. So if the range probably fits within the limit,
      // first try to read it in a single request.
      const whole =
        limit >= RARELY_REACHED_LIMIT
          ? await tx.objectStore(table).getAll(bounds(range), limit + 1)
          : undefined
      if (whole && whole.length <= limit) return whole
      const found: unknown[] = []
      let cursor = await tx.objectStore(table).openCursor(bounds(range), 'prev')
      while (cursor && found.length < limit) {
        found.push(cursor.value)
        cursor = await cursor.continue()
      }
      return found.reverse()
    },
  }
}
