// Removes a group's expired messages from the device while it stays connected.
//
// No frame reports their expiry; only the conversation list does. So its changes are fetched at an
// interval that suits the retention period. The local clock never decides: if it were wrong, the device
// would delete messages that still exist, also from the key backup. A direct conversation needs none
// of this, because its messages expire as ordinary deletions.

import type { Conversation } from './records.js'

const INTERVAL_MS_MIN = 5_000
const INTERVAL_MS_MAX = 3_600_000
/** A message outlasts its period on a connected device by about this fraction of the period. */
const INTERVAL_FRACTION = 1 / 60
/** A new period expires existing messages within seconds. This many fetches follow it at short intervals. */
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

  /** `fetchList` must lead to `onListFetched`, now or after a reconnect. */
  constructor(
    private readonly conversations: () => Promise<Conversation[]>,
    private readonly fetchList: () => void,
  ) {}

  onListFetched(rows: Conversation[]): void {
    this.#schedule(rows, 0)
  }

  /** Further entries were stored, whose periods may be shorter. */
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

  /** `waitedMs` have passed since the last fetch. */
  #schedule(rows: Conversation[], waitedMs: number): void {
    clearTimeout(this.#timer)
    // The jitter keeps a channel's members from fetching at once.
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
