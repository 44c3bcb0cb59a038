// Decides when the leader tab reads users' devices again. Nothing announces that a device was approved,
// so it polls those who pause a conversation. It checks the others after a handshake, and on other activity.

const POLL_INITIAL_MS = 1_000
const POLL_MS_MAX = 30_000
/** How old a listing may be when its user's conversation is active. */
const LISTING_AGE_MS_MAX = 60_000

interface Schedule {
  requestedAt: number
  /** The interval while the user is polled. */
  interval: number
  /** A listing is needed, even if the user pauses nothing. */
  isStale: boolean
  inFlight: boolean
}

export class DevicePoller {
  readonly #schedules = new Map<string, Schedule>()
  #polled: ReadonlySet<string> = new Set()

  /** Sets the users who have an unapproved device in a verified conversation. */
  setPolled(users: ReadonlySet<string>): void {
    for (const user of users) if (!this.#polled.has(user)) this.#scheduleOf(user).interval = 0
    this.#polled = users
  }

  /** Notes a message or handshake in a conversation in which the devices of `user` need approval. */
  onActivity(user: string, now: number): void {
    const schedule = this.#scheduleOf(user)
    schedule.interval = Math.min(schedule.interval, POLL_INITIAL_MS)
    schedule.isStale ||= now >= schedule.requestedAt + LISTING_AGE_MS_MAX
  }

  /** Notes a handshake in such a conversation, which may announce a new identity. */
  onHandshake(user: string): void {
    this.#scheduleOf(user).isStale = true
  }

  /** Returns a user whose devices are due to be read. The caller reports the outcome to `onResponse`. */
  next(now: number): string | undefined {
    for (const [user, schedule] of this.#schedules) {
      schedule.requestedAt = Math.min(schedule.requestedAt, now) // The clock may have stepped back.
      if (this.#dueAt(user, schedule) > now) continue
      schedule.inFlight = true
      schedule.isStale = false
      schedule.requestedAt = now
      schedule.interval = Math.min(POLL_MS_MAX, Math.max(POLL_INITIAL_MS, schedule.interval * 2))
      return user
    }
    return undefined
  }

  onResponse(user: string, { retry }: { retry: boolean }): void {
    const schedule = this.#scheduleOf(user)
    schedule.inFlight = false
    schedule.isStale ||= retry
  }

  /** When `next` returns a user. */
  get wakeAt(): number {
    return Math.min(
      Infinity,
      ...[...this.#schedules].map(([user, schedule]) => this.#dueAt(user, schedule)),
    )
  }

  #dueAt(user: string, { requestedAt, interval, isStale, inFlight }: Schedule): number {
    return !inFlight && (isStale || this.#polled.has(user)) ? requestedAt + interval : Infinity
  }

  #scheduleOf(user: string): Schedule {
    const schedule = this.#schedules.get(user) ?? {
      requestedAt: -Infinity,
      interval: 0,
      isStale: false,
      inFlight: false,
    }
    this.#schedules.set(user, schedule)
    return schedule
  }
}
