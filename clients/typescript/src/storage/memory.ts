// Storage in the process's memory.

import { clone } from './codec.js'
import {
  TABLES,
  type ClientStorage,
  type KeyRange,
  type Table,
  type Transaction,
} from './storage.js'

/** Rows in key order. */
class SortedRows {
  readonly #rows: [key: string, value: unknown][] = []

  /** Returns the position of the first row at or after `key`. */
  #position(key: string): number {
    let low = 0
    let high = this.#rows.length
    while (low < high) {
      const middle = (low + high) >>> 1
      if (this.#rows[middle]![0] < key) low = middle + 1
      else high = middle
    }
    return low
  }

  values({ from, to }: KeyRange, limit = Infinity): unknown[] {
    const end = this.#position(to)
    return clone(
      this.#rows.slice(Math.max(this.#position(from), end - limit), end).map(([, value]) => value),
    )
  }

  /**
   * Replaces the rows in a range with one row, or with none. Returns the removed rows, and a
   * function that undoes the replacement.
   */
  replace(
    { from, to }: KeyRange,
    ...rows: [string, unknown][]
  ): { removed: [string, unknown][]; undo(): void } {
    const start = this.#position(from)
    const removed = this.#rows.splice(start, this.#position(to) - start, ...rows)
    const undo = () => {
      const rest = this.#rows.splice(start).slice(rows.length)
      for (const row of removed.concat(rest)) this.#rows.push(row)
    }
    return { removed, undo }
  }
}

const only = (key: string): KeyRange => ({ from: key, to: `${key}\0` })

/** The state of a row at the end of a transaction; `value` is undefined if it was deleted. */
export interface RowChange {
  table: Table
  key: string
  value: unknown
}

/** All tables. Its transactions must run one at a time. */
export class MemoryTables {
  readonly #tables = Object.fromEntries(TABLES.map((name) => [name, new SortedRows()])) as Record<
    Table,
    SortedRows
  >

  /** Adds a row outside a transaction, without copying it. */
  load(table: Table, key: string, value: unknown): void {
    this.#tables[table].replace(only(key), [key, value])
  }

  /**
   * Runs `body` as a transaction. If it changed any rows, passes those changes to `commit`. Undoes
   * the changes if `body` or `commit` throws.
   */
  async run<T>(
    body: (transaction: Transaction) => Promise<T>,
    commit?: (changes: RowChange[]) => Promise<void>,
  ): Promise<T> {
    const steps: (() => void)[] = []
    const changes = new Map<string, RowChange>()
    const replace = (table: Table, range: KeyRange, ...rows: [string, unknown][]) => {
      const { removed, undo } = this.#tables[table].replace(range, ...rows)
      steps.push(undo)
      if (!commit) return
      for (const [key] of removed) changes.set(`${table} ${key}`, { table, key, value: undefined })
      for (const [key, value] of rows) changes.set(`${table} ${key}`, { table, key, value })
    }
    try {
      const result = await body({
        get: async (table, key) => this.#tables[table].values(only(key))[0],
        scan: async (table, range, limit) => this.#tables[table].values(range, limit),
        put: async (table, key, value) => replace(table, only(key), [key, clone(value)]),
        delete: async (table, keys) => replace(table, typeof keys === 'string' ? only(keys) : keys),
      })
      if (changes.size > 0) await commit?.([...changes.values()])
      return result
    } catch (error) {
      for (const undo of steps.reverse()) undo()
      throw error
    }
  }
}

/** Returns a function that runs each task after the previous one has ended. */
export function serially(): <T>(task: () => Promise<T>) => Promise<T> {
  let previous: Promise<unknown> = Promise.resolve()
  return (task) => {
    const result = previous.then(task)
    previous = result.catch(() => {})
    return result
  }
}

/** Returns a storage that is lost when the process ends. It is the default outside browsers. */
export function memoryStorage(): ClientStorage {
  const tables = new MemoryTables()
  const enqueue = serially()
  return {
    persistent: false,
    transaction: (_mode, body) => enqueue(() => tables.run(body)),
    close() {},
  }
}
