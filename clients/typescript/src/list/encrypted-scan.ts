// Scans the conversation list for encrypted conversations, so that a new device can join them. Each
// device does this once.
//
// A sender encrypts only for the devices that have joined, so a new device must join even the
// conversations that it never shows. The scan is slow on purpose, because each join is a handshake
// that all members process. The scan's position is stored, so it continues after a reload.

import { SynodError } from '../errors.js'
import type { Conversation } from '../records.js'
import type { ListApi } from '../rest/list.js'
import type { Store } from '../store.js'

/** Delays the scan, so that it does not compete with loading the first screen and the backlog. */
const START_DELAY_MS = 5_000
const STEP_INTERVAL_MS = 1_000
const RETRY_DELAY_MS = 30_000
const JOINS_PER_STEP = 4
/** The largest page size that the cluster allows. */
const PAGE_SIZE = 100

export interface ScanListener {
  /** Whether the device is connected, can encrypt, and has no key requests in flight. */
  isIdle(): boolean
  join(entries: Conversation[]): void
}

export class EncryptedScan {
  /**
   * The entries of the current page that have yet to be joined, and the list position of the next
   * page.
   */
  #page: { entries: Conversation[]; next: string | null } | undefined
  #timer: ReturnType<typeof setTimeout> | undefined
  #isStarted = false
  #isStopped = false

  constructor(
    private readonly me: string,
    private readonly store: Store,
    private readonly api: Pick<ListApi, 'page'>,
    private readonly listener: ScanListener,
  ) {}

  /**
   * Starts the scan. Call this once the first page of the list is stored. Further calls have no
   * effect.
   */
  start(): void {
    if (!this.#isStarted) this.#schedule(START_DELAY_MS)
    this.#isStarted = true
  }

  stop(): void {
    this.#isStopped = true
    clearTimeout(this.#timer)
  }

  #schedule(delay: number): void {
    if (this.#isStopped || delay === Infinity) return
    this.#timer = setTimeout(() => {
      void this.#step()
        .catch(() => RETRY_DELAY_MS)
        .then((next) => this.#schedule(next))
    }, delay)
  }

  /** Runs one step of the scan, and returns the delay before the next step. */
  async #step(): Promise<number> {
    let after = await this.store.list.encryptedScan()
    if (after === null) return Infinity
    if (!this.listener.isIdle()) return STEP_INTERVAL_MS
    // If every entry of the page has been passed on for joining, store the position of the next
    // page. It does not matter if some joins have not finished. `Keys` has stored the joins of the
    // previous step, and would resume them after a reload.
    if (this.#page?.entries.length === 0) {
      after = this.#page.next
      await this.#save(after)
      this.#page = undefined
      if (after === null) return Infinity
    }
    const page = (this.#page ??= await this.#fetchPage(after))
    if (page.entries.length > 0 && !this.#isStopped)
      this.listener.join(page.entries.splice(0, JOINS_PER_STEP))
    return STEP_INTERVAL_MS
  }

  async #fetchPage(after: string): Promise<{ entries: Conversation[]; next: string | null }> {
    try {
      const { entries, next, unavailable } = await this.api.page(
        { onlyEncrypted: true, after, limit: PAGE_SIZE },
        this.me,
      )
      const encrypted = entries.filter(({ encrypted }) => encrypted)
      if (unavailable.length === 0) return { entries: encrypted, next }
      throw new Error('a shard is unavailable, so the page is fetched again')
    } catch (error) {
      // Restart from the top if the cluster rejects the stored position, as a different version of
      // the cluster may do.
      if (error instanceof SynodError && error.status === 400) await this.#save('')
      throw error
    }
  }

  #save(after: string | null): Promise<void> {
    return this.store.list.saveEncryptedScan(this.me, after, () => this.#isStopped)
  }
}
