// Reactive values that are read from the cluster again and again.

import { untrack } from 'svelte'
import { errorText } from './api'

/** The interval for lists that change rarely. */
const DEFAULT_INTERVAL_MS = 5_000

/**
 * Polls a value while the component that creates it exists and the tab is visible.
 *
 * The next read starts one interval after the previous read has ended, so that slow nodes are not
 * asked more often. After a failure, the last value is kept. When the reactive state that `query`
 * returns changes, polling starts over.
 */
export class Poll<Value, Query = void> {
  value = $state.raw<Value>()
  /** Why the last read failed; empty if it succeeded. */
  error = $state('')
  /** When `value` was read, in Unix milliseconds. */
  readAt = $state(0)
  /** Reads the value now. */
  refresh = () => {}

  constructor(
    read: (query: Query) => Promise<Value>,
    readonly intervalMs = DEFAULT_INTERVAL_MS,
    query?: () => Query,
  ) {
    $effect(() => {
      const current = query?.() as Query
      return untrack(() => this.#start(() => read(current)))
    })
  }

  #start(read: () => Promise<Value>): () => void {
    let timer: ReturnType<typeof setTimeout> | undefined
    // Reads can overlap. Only the result of the latest one is used, because an earlier read may
    // have started before the value changed.
    let latest = 0
    const poll = async () => {
      clearTimeout(timer)
      if (document.hidden) return
      const number = ++latest
      const result = await read().then(
        (value) => ({ value, error: '', readAt: Date.now() }),
        (error) => ({ error: errorText(error) }),
      )
      if (number !== latest) return
      Object.assign(this, result)
      timer = setTimeout(poll, this.intervalMs)
    }
    Object.assign(this, { value: undefined, error: '', refresh: poll })
    document.addEventListener('visibilitychange', poll)
    void poll()
    return () => {
      latest += 1
      clearTimeout(timer)
      this.refresh = () => {}
      document.removeEventListener('visibilitychange', poll)
    }
  }
}
