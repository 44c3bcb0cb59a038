// Storage in the process's memory.

import { TABLES, type ClientStorage, type KeyRange, type Table, type Transaction } from './storage.js'

/** Rows in key order. */
class SortedRows {
  readonly #rows: [key: string, value: unknown][] = []

  /** Returns the position of the first row at or after `key`. */
  #position(key: string): number {
    let [low, high] = [0, this.#rows.length]
    while (low < high) {
      const middle = (low + high) >>> 1
      if (this.#rows[middle]![0] < key) low = middle + 1
      else high = middle
    }
    return low
  }

  values({ from, to }: KeyRange, limit = Infinity): unknown[] {
    const end = this.#position(to)
    return structuredClone(this.#rows.slice(Math.max(this.#position(from), end - limit), end).map(([, value]) => value))
  }

  /** Replaces a range with at most one row. Returns a function that undoes it. */
  replace({ from, to }: KeyRange, ...rows: [string, unknown][]): () => void {
    const start = this.#position(from)
    const removed = this.#rows.splice(start, this.#position(to) - start, ...rows)
    return () => {
      const rest = this.#rows.splice(start).slice(rows.length)
      for (const row of removed.concat(rest)) this.#rows.push(row)
    }
  }
}

const only = (key: string): KeyRange => ({ from: key, to: `${key}\0` })

/** Returns a storage that is lost when the process ends. It is the default outside browsers. */
export function memoryStorage(): ClientStorage {
  const tables = Object.fromEntries(TABLES.map((name) => [name, new SortedRows()])) as Record<Table, SortedRows>
  let previous: Promise<unknown> = Promise.resolve()

  async function run<T>(body: (transaction: Transaction) => Promise<T>): Promise<T> {
    const undo: (() => void)[] = []
    try {
      return await body({
        get: async (table, key) => tables[table].values(only(key))[0],
        scan: async (table, range, limit) => tables[table].values(range, limit),
        put: async (table, key, value) => { undo.push(tables[table].replace(only(key), [key, structuredClone(value)])) },
        delete: async (table, keys) => { undo.push(tables[table].replace(typeof keys === 'string' ? only(keys) : keys)) },
      })
    } catch (error) {
      for (const step of undo.reverse()) step()
      throw error
    }
  }

  return {
    persistent: false,
    transaction(_mode, body) {
      const result = previous.then(() => run(body))
      previous = result.catch(() => {})
      return result
    },
    close() {},
  }
}
