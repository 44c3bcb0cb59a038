// A cache of users' profiles. An observed profile is read from the storage first, and then fetched
// in the background.
//
// The cluster does not announce changes to profiles, so a profile is fetched again once it reaches
// a certain age.

import { SynodError } from '../errors.js'
import { isValidId } from '../ids.js'
import { shareUnchanged } from '../observable.js'
import type { Observable, User } from '../types.js'
import { PROFILES_MAX, type ProfileRow, type ProfileStore } from './store.js'

/** The most users that the cluster accepts in one request. */
const BATCH_USERS_MAX = 100
/**
 * The most characters of user ids in one request. This keeps the request's URL within the length
 * that proxies accept.
 */
const BATCH_CHARS_MAX = 6_000
/**
 * The ages at which an observed profile is fetched again.
 *
 * The limit `observed` always applies. The shorter limit `subscribed` applies when a new observer
 * subscribes, and `expired` applies after a call of `expire`.
 */
const MAX_AGE_MS = { observed: 15 * 60_000, subscribed: 60_000, expired: 10_000 }
/** The delay before a failed profile is requested again. */
const RETRY_DELAY_MS = 30_000
/** How long all requests pause after one has failed. */
const PAUSE_MS = 5_000

export interface ProfileSource {
  readonly store: ProfileStore
  /** The signed-in user; undefined while signed out or closed. */
  me(): string | undefined
  /**
   * Fetches profiles. The result omits users who do not exist. If `unavailable` is set, it may omit
   * other users too.
   */
  fetch(userIds: string[]): Promise<{ users: User[]; unavailable?: boolean }>
  report(error: unknown): void
}

interface Entry {
  readonly userId: string
  readonly listeners: Set<{ listener(profile: User | undefined): void }>
  profile: User | undefined
  /** 0 if it was never fetched. */
  fetchedAt: number
  maxAge: number
  retryAt: number
  /** The storage has been read. */
  isLoaded: boolean
  /** The profile may lack `custom`. */
  isPartial: boolean
  /** The application needs the whole profile. */
  wantsWhole: boolean
  /**
   * Counts the updates of this entry, so that a slow response does not overwrite a newer profile.
   */
  revision: number
}

const INITIAL = {
  profile: undefined,
  fetchedAt: 0,
  maxAge: MAX_AGE_MS.subscribed,
  retryAt: 0,
  isLoaded: false,
  isPartial: false,
  wantsWhole: false,
}

function dueAt({ fetchedAt, maxAge, retryAt, isPartial, wantsWhole }: Entry): number {
  if (isPartial && wantsWhole) return retryAt
  return Math.max(fetchedAt && fetchedAt + maxAge, retryAt)
}

/**
 * Returns as many of the first entries as fit in one request's URL. Always includes at least one
 * entry.
 */
function withinUrlLimit(entries: Entry[]): Entry[] {
  let chars = 0
  return entries.filter(({ userId }, at) => {
    chars += new URLSearchParams({ id: userId }).toString().length + 1
    return at === 0 || chars <= BATCH_CHARS_MAX
  })
}

export class ProfileCache {
  readonly #entries = new Map<string, Entry>()
  readonly #unloaded = new Set<Entry>()
  #isFetching = false
  #pausedUntil = 0
  #timer: ReturnType<typeof setTimeout> | undefined

  constructor(private readonly source: ProfileSource) {}

  observe(userId: string): Observable<User | undefined> {
    return {
      getSnapshot: () => this.#entries.get(userId)?.profile,
      subscribe: (listener) => {
        const entry = this.#entry(userId)
        const subscription = { listener }
        entry.listeners.add(subscription)
        entry.maxAge = Math.min(entry.maxAge, MAX_AGE_MS.subscribed)
        if (entry.isLoaded) this.#schedule(0)
        else this.#load(entry)
        return () => {
          if (entry.listeners.delete(subscription)) this.#schedule(0)
        }
      },
    }
  }

  /** Fetches a profile soon if it is observed, but not more often than every ten seconds. */
  expire(userId: string): void {
    const entry = this.#entries.get(userId)
    if (!entry || entry.maxAge === MAX_AGE_MS.expired) return
    entry.maxAge = MAX_AGE_MS.expired
    this.#schedule(0)
  }

  /**
   * Like `expire`, but if the profile is only the partial one that came with the conversation list,
   * it is fetched at once.
   */
  refresh(userId: string): void {
    this.#entry(userId).wantsWhole = true
    this.expire(userId)
    this.#schedule(0)
  }

  /** Stores profiles that were returned by some other request, which was made as the user `me`. */
  async put(me: string, profiles: User[]): Promise<void> {
    if (me === this.source.me())
      await this.#save(
        me,
        profiles.map((profile) => ({ userId: profile.userId, profile, fetchedAt: Date.now() })),
      )
  }

  /** Reads a profile from the storage again, after another tab or the conversation list changed it. */
  reload(userId: string): void {
    const entry = this.#entries.get(userId)
    if (entry) this.#load(entry)
  }

  /** Repeats failed requests now. */
  retryNow(): void {
    this.#pausedUntil = 0
    for (const entry of this.#entries.values()) entry.retryAt = 0
    this.#schedule(0)
  }

  /** Forgets all profiles, because another user or none is signed in. Observers stay subscribed. */
  reset(): void {
    clearTimeout(this.#timer)
    for (const entry of [...this.#entries.values()]) {
      this.#publish(entry, undefined)
      Object.assign(entry, INITIAL)
      if (entry.listeners.size > 0) this.#load(entry)
    }
  }

  #entry(userId: string): Entry {
    const known = this.#entries.get(userId)
    if (known) return known
    for (const old of this.#entries.values()) {
      if (this.#entries.size < PROFILES_MAX) break
      if (old.listeners.size === 0) this.#entries.delete(old.userId)
    }
    const entry = { ...INITIAL, userId, listeners: new Set<never>(), revision: 0 }
    this.#entries.set(userId, entry)
    return entry
  }

  /**
   * Schedules reading an entry from the storage. Entries that are requested together are read in
   * one transaction.
   */
  #load(entry: Entry): void {
    if (this.#unloaded.size === 0) queueMicrotask(() => void this.#loadAll())
    this.#unloaded.add(entry)
  }

  async #loadAll(): Promise<void> {
    const entries = [...this.#unloaded]
    const me = this.source.me()
    this.#unloaded.clear()
    if (!me) return
    const rows = await this.source.store
      .get(entries.map(({ userId }) => userId))
      .catch((error: unknown) => this.source.report(error))
    if (me !== this.source.me()) return
    for (const [at, entry] of entries.entries()) {
      const row = rows?.[at]
      entry.isLoaded = true
      if (!row || row.fetchedAt < entry.fetchedAt) continue
      entry.fetchedAt = Math.min(row.fetchedAt, Date.now()) // The clock may have been set back.
      entry.isPartial = row.isPartial ?? false
      this.#publish(entry, row.profile)
    }
    this.#schedule(0)
  }

  #schedule(delay: number): void {
    clearTimeout(this.#timer)
    if (!this.#isFetching && delay !== Infinity && this.source.me())
      this.#timer = setTimeout(() => void this.#fetchDue(), delay)
  }

  /**
   * Fetches the observed profiles that are due, unknown ones first, and then sleeps until the next
   * profile is due.
   */
  async #fetchDue(): Promise<void> {
    this.#isFetching = true
    let wakeAt = Infinity
    for (let me = this.source.me(); me; me = this.source.me()) {
      const observed = [...this.#entries.values()].filter(
        ({ isLoaded, listeners }) => isLoaded && listeners.size > 0,
      )
      const next = observed.sort((a, b) => dueAt(a) - dueAt(b)).slice(0, BATCH_USERS_MAX)
      const now = Date.now()
      wakeAt = next[0] ? Math.max(dueAt(next[0]), this.#pausedUntil) : Infinity
      if (wakeAt > now) break
      await this.#fetchBatch(me, withinUrlLimit(next.filter((entry) => dueAt(entry) <= now)))
    }
    this.#isFetching = false
    this.#schedule(wakeAt - Date.now())
  }

  async #fetchBatch(me: string, entries: Entry[]): Promise<void> {
    const revisions = entries.map(({ revision }) => revision)
    // Filter out malformed ids, because a single one would make the cluster refuse the whole
    // request.
    const ids = entries.map(({ userId }) => userId).filter(isValidId)
    let response: Awaited<ReturnType<ProfileSource['fetch']>> = { users: [] }
    try {
      if (ids.length > 0) response = await this.source.fetch(ids)
    } catch (error) {
      const retryAfter = error instanceof SynodError ? error.problem.retryAfter : 0
      this.#pausedUntil = Date.now() + Math.max(PAUSE_MS, retryAfter)
      response.unavailable = true
    }
    const found = new Map(response.users.map((user) => [user.userId, user]))
    const rows: ProfileRow[] = []
    for (const [at, entry] of entries.entries()) {
      const profile = found.get(entry.userId)
      if (!profile && response.unavailable) entry.retryAt = Date.now() + RETRY_DELAY_MS
      else if (entry.revision === revisions[at])
        rows.push({ userId: entry.userId, profile, fetchedAt: Date.now() })
    }
    if (me === this.source.me()) await this.#save(me, rows)
  }

  async #save(me: string, rows: ProfileRow[]): Promise<void> {
    if (rows.length === 0) return
    // Start writing the profiles before notifying the listeners. A listener may download an avatar,
    // and the avatar must be written after its profile.
    const written = this.source.store
      .put(me, rows)
      .catch((error: unknown) => this.source.report(error))
    for (const { userId, profile, fetchedAt } of rows) {
      const entry = Object.assign(this.#entry(userId), {
        fetchedAt,
        maxAge: MAX_AGE_MS.observed,
        retryAt: 0,
        isLoaded: true,
        isPartial: false,
        wantsWhole: false,
      })
      this.#publish(entry, profile)
    }
    await written
  }

  #publish(entry: Entry, profile: User | undefined): void {
    const previous = entry.profile
    entry.revision += 1
    entry.profile = shareUnchanged(previous, profile)
    if (entry.profile === previous) return
    for (const { listener } of [...entry.listeners]) {
      try {
        listener(entry.profile)
      } catch (error) {
        this.source.report(error)
      }
    }
  }
}
