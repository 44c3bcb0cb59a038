// An observable value that is read again whenever the client's state changes.

import type { Loadable } from './types.js'

/**
 * If a read was incomplete, because the store failed or a node was too busy, it is repeated after
 * this delay even if nothing has changed.
 *
 * The delay is longer than `PAGE_REFETCH_INTERVAL_MS` in core.ts, so that the repeated read
 * requests a missing page again.
 */
const RETRY_DELAY_MS = 11_000

/** What a query needs from the client. */
export interface ChangeSource {
  readonly isClosed: boolean
  /** Calls `listener` after anything changed, and when the client closes. */
  onChange(listener: () => void): () => void
  report(error: unknown): void
}

/** Runs `read` after each change. It holds no resources until it is subscribed to or loaded. */
export class LiveQuery<T extends { loading: boolean }> implements Loadable<T> {
  readonly #listeners = new Set<{ listener: (snapshot: T) => void }>()
  readonly #loads: ((snapshot: T) => void)[] = []
  #snapshot: T
  #hasRead = false
  #isDirty = false
  #isReading = false
  #unsubscribe: (() => void) | undefined
  #retryTimer: ReturnType<typeof setTimeout> | undefined

  /**
   * `read` loads the current value. It returns undefined if the value that it has loaded is already
   * out of date, and nothing is published for that call.
   */
  constructor(
    private readonly source: ChangeSource,
    initial: T,
    private readonly read: () => Promise<T | undefined>,
  ) {
    this.#snapshot = initial
  }

  readonly getSnapshot = (): T => this.#snapshot

  readonly subscribe = (listener: (snapshot: T) => void): (() => void) => {
    const entry = { listener }
    this.#listeners.add(entry)
    void this.#refresh()
    return () => {
      this.#listeners.delete(entry)
      this.#releaseIfUnused()
    }
  }

  readonly load = (): Promise<T> =>
    new Promise((resolve) => {
      this.#loads.push(resolve)
      // A read that is already in progress must not resolve this load, because it may have started
      // before the change that the caller is waiting for.
      this.#isLoadStale = this.#isReading
      void this.#refresh()
    })
  #isLoadStale = false

  /** Reads the value again, if there is a subscriber or a pending `load`. */
  readonly refresh = (): void => {
    if (this.#unsubscribe) void this.#refresh()
  }

  /**
   * Reads the value and publishes it. If this is called while a read is in progress, one more read
   * follows that one.
   */
  async #refresh(): Promise<void> {
    this.#unsubscribe ??= this.source.onChange(() => void this.#refresh())
    this.#isDirty = true
    if (this.#isReading) return
    this.#isReading = true
    let isComplete = false
    while (this.#isDirty && !this.source.isClosed) {
      this.#isDirty = this.#isLoadStale = false
      const next = await this.read().catch((error: unknown) => this.source.report(error))
      isComplete = next?.loading === false
      if (next) this.#publish(next)
      if (isComplete && !this.#isLoadStale) this.#resolveLoads()
    }
    this.#isReading = false
    clearTimeout(this.#retryTimer)
    if (this.source.isClosed) this.#resolveLoads()
    else if (!isComplete) this.#retryTimer = setTimeout(() => void this.#refresh(), RETRY_DELAY_MS)
    this.#releaseIfUnused()
  }

  #publish(next: T): void {
    const previous = this.#snapshot
    this.#snapshot = shareUnchanged(previous, next)
    if (this.#snapshot === previous && this.#hasRead) return
    this.#hasRead = true
    for (const { listener } of [...this.#listeners]) {
      try {
        listener(this.#snapshot)
      } catch (error) {
        this.source.report(error)
      }
    }
  }

  #resolveLoads(): void {
    for (const resolve of this.#loads.splice(0)) resolve(this.#snapshot)
  }

  #releaseIfUnused(): void {
    if (this.#listeners.size > 0 || this.#loads.length > 0) return
    clearTimeout(this.#retryTimer)
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
  }
}

/** Returns `next`, but reuses the objects of `previous` for all parts that are equal in both. */
export function shareUnchanged<T>(previous: unknown, next: T): T {
  if (!isPlain(previous) || !isPlain(next) || Array.isArray(previous) !== Array.isArray(next))
    return next
  const entries = Object.entries(next).map(
    ([key, value]) => [key, shareUnchanged(previous[key], value)] as const,
  )
  if (
    entries.length === Object.keys(previous).length &&
    entries.every(([key, value]) => key in previous && previous[key] === value)
  )
    return previous as T
  return (
    Array.isArray(next) ? entries.map(([, value]) => value) : Object.fromEntries(entries)
  ) as T
}

function isPlain(value: unknown): value is Record<string, unknown> {
  return (
    Array.isArray(value) ||
    (value instanceof Object && Object.getPrototypeOf(value) === Object.prototype)
  )
}
