// Decides whether the connection that all tabs share is in the background. That is the case only if
// every tab is in the background.
//
// A tab in the foreground holds a Web Lock with a unique name, and announces it on a broadcast
// channel. The leader tab looks for such a lock and waits for its release. The browser releases the
// locks of a tab that closes or crashes, so no tab has to say that it is gone.

import { generateId } from './ids.js'

export class Foreground {
  /** The prefix of the lock names. Undefined if no other tab shares the connection. */
  readonly #prefix: string | undefined
  #channel: BroadcastChannel | undefined
  readonly #listening = new AbortController()
  /** The application's choice, which overrides the page's visibility. */
  #override: boolean | undefined
  /** Set while this tab holds its lock or waits for it. */
  #release: (() => void) | undefined
  #listener: ((isBackground: boolean) => void) | undefined
  /** Cancels the check in progress. */
  #checking: AbortController | undefined

  constructor(sharedName: string | undefined) {
    if (sharedName !== undefined) {
      this.#prefix = `${sharedName}-foreground-`
      this.#channel = new BroadcastChannel(this.#prefix)
      this.#channel.onmessage = () => this.#check()
    }
    if (typeof document !== 'undefined')
      document.addEventListener('visibilitychange', () => this.#update(), {
        signal: this.#listening.signal,
      })
    this.#update()
  }

  /** Sets this tab's state. With `undefined`, it follows the page's visibility. */
  setBackground(isBackground: boolean | undefined): void {
    this.#override = isBackground
    this.#update()
  }

  /**
   * Tells `listener` whether all tabs are in the background, and may repeat a value. The listener
   * replaces any earlier one. Returns a function that stops the reports.
   */
  observe(listener: (isBackground: boolean) => void): () => void {
    this.#listener = listener
    listener(this.#isBackground) // Until the other tabs are known.
    this.#check()
    return () => {
      if (this.#listener !== listener) return
      this.#listener = undefined
      this.#checking?.abort()
    }
  }

  close(): void {
    this.#listening.abort()
    this.#checking?.abort()
    this.#listener = undefined
    this.#release?.()
    this.#channel?.close()
    this.#channel = undefined
  }

  get #isBackground(): boolean {
    return (
      this.#override ?? (typeof document !== 'undefined' && document.visibilityState === 'hidden')
    )
  }

  #update(): void {
    if (this.#listening.signal.aborted) return
    if (this.#isBackground) {
      this.#release?.()
      this.#release = undefined
    } else if (this.#prefix !== undefined && !this.#release) {
      const released = new Promise<void>((resolve) => {
        this.#release = resolve
      })
      navigator.locks
        .request(this.#prefix + generateId(), () => {
          this.#channel?.postMessage(null)
          return released
        })
        .catch(ignoreUnloading)
    }
    this.#check()
  }

  #check(): void {
    this.#checking?.abort()
    const listener = this.#listener
    const prefix = this.#prefix
    if (!listener) return
    if (prefix === undefined || !this.#isBackground) return listener(this.#isBackground)
    const { signal } = (this.#checking = new AbortController())
    void (async () => {
      const { held = [] } = await navigator.locks.query()
      if (signal.aborted) return
      const name = held.find(
        (lock) => lock.mode === 'exclusive' && lock.name?.startsWith(prefix),
      )?.name
      listener(name === undefined)
      if (name === undefined) return
      await navigator.locks.request(name, { mode: 'shared', signal }, () => {})
      if (!signal.aborted) this.#check()
    })().catch(ignoreUnloading)
  }
}

/**
 * Ignores the failure of a Web Locks call. Such a call fails only if it was aborted or the page is
 * being unloaded.
 */
function ignoreUnloading(): void {}
