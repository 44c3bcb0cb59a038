// A transaction that can read a range of keys in advance. Each IndexedDB request is a round trip to
// another process, so one read of a range is much cheaper than one read of each key in it.

import type { KeyRange, Table, Transaction } from './storage.js'

export interface PreloadingTransaction extends Transaction {
  /**
   * Reads `range` into memory, so that `get` answers from there until the next `preload` of this
   * table.
   *
   * `get` still sees this transaction's writes. The values are not copied, so callers must not
   * modify them.
   */
  preload<Row>(table: Table, range: KeyRange, keyOfRow: (row: Row) => string): Promise<void>
}

export function preloading(tx: Transaction): PreloadingTransaction {
  const loaded = new Map<Table, KeyRange & { rows: Map<string, unknown> }>()
  const rowsAround = (table: Table, key: string) => {
    const range = loaded.get(table)
    return range && range.from <= key && key < range.to ? range.rows : undefined
  }
  return {
    async preload<Row>(table: Table, range: KeyRange, keyOfRow: (row: Row) => string) {
      const rows = (await tx.scan(table, range)) as Row[]
      loaded.set(table, { ...range, rows: new Map(rows.map((row) => [keyOfRow(row), row])) })
    },
    scan: (table, range, limit) => tx.scan(table, range, limit),
    get(table, key) {
      const rows = rowsAround(table, key)
      return rows ? Promise.resolve(rows.get(key)) : tx.get(table, key)
    },
    put(table, key, value) {
      rowsAround(table, key)?.set(key, value)
      return tx.put(table, key, value)
    },
    delete(table, keys) {
      if (typeof keys === 'string') rowsAround(table, keys)?.delete(keys)
      else loaded.delete(table)
      return tx.delete(table, keys)
    },
  }
}
