// Converts a store of an earlier release when it is opened. storage/frozen.test.ts runs this on the
// stores that each release wrote.

import { indexKeys, type IndexEntry } from '../list/keys.js'
import { initialState } from '../list/state.js'
import type { ClientStorage, Transaction } from '../storage/storage.js'
import { openTables, type Tables } from '../tables.js'
import { convertOldKeys } from './keys.js'

export async function migrateStore(storage: ClientStorage): Promise<void> {
  const due = await storage.transaction('read', (raw) => dueSteps(openTables(raw)))
  if (!due) return
  await storage.transaction('durable', async (raw) => {
    const tx = openTables(raw)
    // Another tab may have converted the store in the meantime.
    const due = await dueSteps(tx)
    if (!due) return
    if (due.keys) await convertOldKeys(tx, due.owner)
    if (due.index) await indexConversations(tx, raw)
    if (due.listState) await describeWholeList(tx)
    await markMigrated(tx)
  })
}

/** Records that the store needs no conversion, as is true of one that was just erased. */
export async function markMigrated(tx: Tables): Promise<void> {
  await tx.meta.put('listIndexed', true)
  await tx.meta.put('keysConverted', true)
}

/**
 * Returns the steps that the store needs, or undefined if it needs none. Each has its own condition,
 * because versions 0.2 and 0.3 ran some of them only on demand.
 */
async function dueSteps({ meta }: Tables) {
  const [owner, keysConverted, listIndexed, listSynced, list] = await Promise.all([
    meta.get('owner'),
    meta.get('keysConverted'),
    meta.get('listIndexed'),
    meta.get('listSynced'),
    meta.get('list'),
  ])
  const steps = { keys: !keysConverted, index: !listIndexed, listState: listSynced && !list }
  return owner && Object.values(steps).some(Boolean) ? { owner, ...steps } : undefined
}

/** Version 0.1 had no table `listIndex`. */
async function indexConversations(tx: Tables, raw: Transaction): Promise<void> {
  for (const row of await tx.conversations.getAll()) {
    const entry: IndexEntry = { id: row.id, at: row.at }
    for (const key of indexKeys(row)) await raw.put('listIndex', key, entry)
  }
}

/** Version 0.1 stored the whole conversation list. It is shown until the first page arrives. */
function describeWholeList(tx: Tables): Promise<void> {
  const end = { after: null, floor: 0, pages: 0 }
  return tx.meta.put('list', { ...initialState(), cursors: { '': end } })
}
