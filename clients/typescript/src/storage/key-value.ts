// Durable storage on top of a string key-value store, such as React Native's AsyncStorage.
//
// Such a store has no key order and no transactions. To provide the order, all rows are also held
// in memory. To provide transactions, a transaction that changes several items first writes them to
// a journal, and commits by writing the journal's commit item. When the storage is opened, a
// journal with a commit item is replayed, and any other journal is discarded.

import { deserialize, serialize } from './codec.js'
import { MemoryTables, serially, type RowChange } from './memory.js'
import type { ClientStorage, Table } from './storage.js'

/** The part of AsyncStorage that the client uses. Each write must be atomic, and durable once it has returned or resolved. */
export interface KeyValueStore {
  getItem(key: string): Promise<string | null | undefined> | string | null | undefined
  setItem(key: string, value: string): unknown
  removeItem(key: string): unknown
  getAllKeys(): Promise<readonly string[]> | readonly string[]
}

/**
 * The format version, which is part of every key. Raising it makes the existing data unreachable,
 * so that needs a migration (see frozen.test.ts).
 */
const FORMAT_VERSION = 1
/**
 * The most characters in one item. Longer text is split into several items, because Android's
 * AsyncStorage cannot read an item that is larger than 2 MB.
 */
const ITEM_CHARS_MAX = 256 << 10
/** The most calls on the store that run at the same time. */
const CONCURRENCY_MAX = 64

/**
 * One write to the store: a key without the storage's prefix, and its new value. A value of null
 * removes the item.
 */
type Write = [key: string, value: string | null]

const COMMIT_KEY = 'commit'
const JOURNAL_PREFIX = 'journal/'
const rowId = (table: Table, key: string) => JSON.stringify([table, key])
const rowKey = (id: string, part: number) => `row/${part}/${id}`

/**
 * Splits text into parts that each fit in one item. It never splits between the halves of a
 * surrogate pair.
 */
function split(text: string): string[] {
  const parts: string[] = []
  for (let from = 0, to; from < text.length; from = to) {
    to = from + ITEM_CHARS_MAX
    if (/[\udc00-\udfff]/.test(text.charAt(to))) to += 1
    parts.push(text.slice(from, to))
  }
  return parts
}

/**
 * Maps the items with a limited number of concurrent calls. If a call fails, this waits for the
 * others in flight before it throws, so that none of them takes effect after a later write.
 */
async function mapConcurrently<T, R>(
  items: readonly T[],
  call: (item: T) => R,
): Promise<Awaited<R>[]> {
  const results: Awaited<R>[] = []
  for (let from = 0; from < items.length; from += CONCURRENCY_MAX) {
    for (const result of await Promise.allSettled(
      items.slice(from, from + CONCURRENCY_MAX).map(async (item) => call(item)),
    )) {
      if (result.status === 'rejected') throw result.reason
      results.push(result.value as Awaited<R>)
    }
  }
  return results
}

/**
 * The rows of an open storage: those that were loaded, with all changes that have been committed
 * since.
 */
class OpenStorage {
  readonly tables = new MemoryTables()
  /** A write failed, so the storage must be opened again before it is used. */
  isStale = false
  /** How many items each row is split into, by `rowId`. */
  readonly #partCounts = new Map<string, number>()

  constructor(
    private readonly store: KeyValueStore,
    private readonly prefix: string,
  ) {}

  async load(): Promise<this> {
    const journal = (await this.#keys()).filter((key) => key.startsWith(JOURNAL_PREFIX))
    const length = await this.store.getItem(this.prefix + COMMIT_KEY)
    if (length)
      await this.#apply(
        JSON.parse(await this.#join(Number(length), (part) => JOURNAL_PREFIX + part)) as Write[],
        journal,
      )
    else await this.#write(journal.map((key) => [key, null]))
    for (const key of await this.#keys()) {
      const [, part, id] = /^row\/(\d+)\/(.*)$/s.exec(key) ?? []
      if (id) this.#partCounts.set(id, Math.max(this.#partCounts.get(id) ?? 0, Number(part) + 1))
    }
    await mapConcurrently(
      [...this.#partCounts].sort(([a], [b]) => (a < b ? -1 : 1)),
      async ([id, count]) => {
        const [table, key] = JSON.parse(id) as [Table, string]
        this.tables.load(
          table,
          key,
          deserialize(await this.#join(count, (part) => rowKey(id, part))),
        )
      },
    )
    return this
  }

  async commit(changes: RowChange[]): Promise<void> {
    const rows = await Promise.all(
      changes.map(async ({ table, key, value }) => ({
        id: rowId(table, key),
        parts: value === undefined ? [] : split(await serialize(value)),
      })),
    )
    const writes = rows.flatMap(({ id, parts }) => {
      return Array.from(
        { length: Math.max(parts.length, this.#partCounts.get(id) ?? 0) },
        (_, part): Write => [rowKey(id, part), parts[part] ?? null],
      )
    })
    this.isStale = true
    if (writes.length <= 1) await this.#write(writes)
    else {
      const journal = split(JSON.stringify(writes)).map((text, part): Write => [
        JOURNAL_PREFIX + part,
        text,
      ])
      await this.#write(journal)
      await this.#write([[COMMIT_KEY, String(journal.length)]])
      try {
        await this.#apply(
          writes,
          journal.map(([key]) => key),
        )
      } catch {
        return // It is committed. The next transaction replays the journal, and reports a failure that lasts.
      }
    }
    for (const { id, parts } of rows) {
      if (parts.length > 0) this.#partCounts.set(id, parts.length)
      else this.#partCounts.delete(id)
    }
    this.isStale = false
  }

  async #apply(writes: Write[], journalKeys: string[]): Promise<void> {
    await this.#write(writes)
    await this.#write([[COMMIT_KEY, null]])
    await this.#write(journalKeys.map((key) => [key, null]))
  }

  async #keys(): Promise<string[]> {
    return (await this.store.getAllKeys())
      .filter((key) => key.startsWith(this.prefix))
      .map((key) => key.slice(this.prefix.length))
  }

  async #join(count: number, keyOfPart: (part: number) => string): Promise<string> {
    let text = ''
    for (let part = 0; part < count; part += 1) {
      const item = await this.store.getItem(this.prefix + keyOfPart(part))
      if (!item)
        throw new Error(
          `the item ${this.prefix}${keyOfPart(part)} is missing from the key-value store`,
        )
      text += item
    }
    return text
  }

  async #write(writes: Write[]): Promise<void> {
    await mapConcurrently(writes, ([key, value]) =>
      value === null
        ? this.store.removeItem(this.prefix + key)
        : this.store.setItem(this.prefix + key, value),
    )
  }
}

/**
 * A cache of the storages that have been created, by store and name. When one client replaces
 * another, both get the same storage object, so that the new client waits for the old client's last
 * writes.
 */
const storages = new WeakMap<KeyValueStore, Map<string, ClientStorage>>()

/**
 * Returns a durable storage in `store`, such as React Native's AsyncStorage.
 *
 * The storage's keys start with `name`. Use a separate name for each user. Only one client may use
 * the storage at a time. The storage also holds all of its rows in memory, and does not cache
 * downloaded files.
 */
export function keyValueStorage(store: KeyValueStore, name = 'synod'): ClientStorage {
  const named = storages.get(store) ?? new Map<string, ClientStorage>()
  const storage =
    named.get(name) ?? createStorage(store, `${encodeURIComponent(name)}/${FORMAT_VERSION}/`)
  storages.set(store, named.set(name, storage))
  return storage
}

function createStorage(store: KeyValueStore, prefix: string): ClientStorage {
  const enqueue = serially()
  let open: OpenStorage | undefined
  return {
    persistent: true,
    skipsFileCache: true,
    transaction: (_mode, body) =>
      enqueue(async () => {
        if (!open || open.isStale) open = await new OpenStorage(store, prefix).load()
        const current = open
        return current.tables.run(body, (changes) => current.commit(changes))
      }),
    close() {
      void enqueue(async () => {
        open = undefined
      })
    },
  }
}
