// Brings the schema of an IndexedDB database up to date.

import type { IDBPDatabase } from 'idb'
import { TABLES } from '../storage/storage.js'

/** The schema version of release 0.1. Data with an older schema is discarded. */
const FIRST_RELEASED_VERSION = 5

/** Creates the missing tables. `oldVersion` is 0 for a new database. */
export function migrateSchema(db: IDBPDatabase, oldVersion: number): void {
  if (oldVersion < FIRST_RELEASED_VERSION)
    for (const table of [...db.objectStoreNames]) db.deleteObjectStore(table)
  for (const table of TABLES) if (!db.objectStoreNames.contains(table)) db.createObjectStore(table)
}
