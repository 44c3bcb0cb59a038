// Removes a group's expired messages from the device while the device stays connected.
//
// No frame reports that a group's messages have expired; only the conversation list does. So this
// module fetches the list's changes at an interval that suits the retention period. It never uses
// the local clock to decide what has expired. If that clock were wrong, the device would delete
// messages that still exist, and would remove them from the key backup too. A direct conversation
// needs none of this, because the expiry of its messages is reported as ordinary deletions.

import type { Conversation } from './records.js'

const INTERVAL_MS_MIN = 5_000
const INTERVAL_MS_MAX = 3_600_000
/**
 * The interval between fetches of the list, as a fraction of the retention period. An expired
 * message stays on a connected device for up to about one interval.
 */
const INTERVAL_FRACTION = 1 / 60
/**
 * How many times the list is fetched at short intervals after the retention period has changed.
 * Such a change can make existing messages expire within seconds.
 */
const FETCHES_AFTER_CHANGE = 3

function intervalOf({ peer, left, retention }: Conversation): number {
  if (peer.kind !== 'group' || left || !retention) return Infinity
  return Math.min(INTERVAL_MS_MAX, Math.max(INTERVAL_MS_MIN, retention * 1_000 * INTERVAL_FRACTION))
}

export class ExpiryTimer {
  #timer: ReturnType<typeof setTimeout> | undefined
  /** The delay of the timer; Infinity if none runs. */
  #delay = Infinity
  #earlyFetches = 0
  #stopped = false

  /**
   * Each call of `fetchList` must result in a call of `onListFetched`, now or after a reconnect.
   */
  constructor(
    private readonly conversations: () => Promise<Conversation[]>,
    private readonly fetchList: () => void,
  ) {}

  onListFetched(rows: Conversation[]): void {
    this.#schedule(rows, 0)
  }

  /**
   * Called when more list entries were stored. Their retention periods may be shorter than those
   * seen so far.
   */
  onEntriesFetched(rows: Conversation[]): void {
    if (rows.some((row) => intervalOf(row) < this.#delay)) this.#schedule(rows, 0)
  }

  onRetentionChanged(): void {
    this.#earlyFetches = FETCHES_AFTER_CHANGE
    this.#schedule([], 0)
  }

  stop(): void {
    this.#stopped = true
    clearTimeout(this.#timer)
  }

  /**
   * Sets the timer for the next check. `waitedMs` is the time that has passed since the last fetch.
   */
  #schedule(rows: Conversation[], waitedMs: number): void {
    clearTimeout(this.#timer)
    // The jitter keeps the members of a channel from all fetching at the same time.
    const delay =
      this.#earlyFetches > 0
        ? INTERVAL_MS_MIN * (0.5 + Math.random())
        : Math.min(...rows.map(intervalOf))
    this.#delay = delay
    if (!this.#stopped && delay !== Infinity)
      this.#timer = setTimeout(() => void this.#check(waitedMs + delay), delay)
  }

  async #check(waitedMs: number): Promise<void> {
    const rows = await this.conversations().catch(() => undefined)
    const isDue =
      this.#earlyFetches > 0 ||
      !rows ||
      rows.some((row) => row.last >= row.first && intervalOf(row) <= waitedMs)
    this.#earlyFetches = Math.max(0, this.#earlyFetches - 1)
    if (!isDue) this.#schedule(rows, waitedMs)
    else if (!this.#stopped) this.fetchList()
  }
}
