// `client.profiles`: display names, avatars and the search for users.

import { invalid } from '../errors.js'
import { pathSegment } from '../http.js'
import type { RestClient } from '../rest.js'
import { toUser } from '../rest/people.js'
import type { Narrowed } from '../routes.js'
import type { Observable, User } from '../types.js'
import type { ProfileCache } from './cache.js'
import type { ProfileStore } from './store.js'

/**
 * The most avatar downloads that run at once. A browser opens only six connections to an HTTP/1.1
 * host, and other calls need some of them.
 */
const REQUESTS_MAX = 4
/** The cluster's limit for an avatar. */
export const AVATAR_BYTES_MAX = 64 << 10

/** @internal Throws unless `image` can be an avatar, or is null. */
export function checkAvatar(image: Blob | null): void {
  if (image !== null && !(image?.size <= AVATAR_BYTES_MAX))
    throw invalid('image', 'must be a Blob of at most 64 KiB, or null')
}

export interface FoundUsers {
  /** The users that were found. If the query is a user's exact id, that user comes first. */
  users: User[]
  /** False if the cluster's policy lets a search find only an exact id. */
  searchEnabled: boolean
  /**
   * Some accounts were not searched. A query that is a complete user id still finds that user,
   * unless `unavailable` is set.
   */
  incomplete: boolean
  /** A part of the cluster did not answer. */
  unavailable?: boolean
}

/** @internal */
export interface ProfilesHost {
  readonly cache: ProfileCache
  readonly store: ProfileStore
  readonly rest: Pick<RestClient, 'call' | 'people' | 'files'>
  /** Returns the signed-in user, or throws. */
  requireUser(): string
  /** Tells all tabs that this user's stored profile changed. */
  onChanged(userId: string): void
}

/** Users' public profiles. Anyone can choose any display name, so show the id too where identity matters. */
export class Profiles {
  readonly #host: ProfilesHost
  /**
   * Downloads run in several parallel queues. This holds the promise of the last download in each
   * queue.
   */
  readonly #queues: Promise<unknown>[] = Array.from({ length: REQUESTS_MAX }, () =>
    Promise.resolve(),
  )

  /** @internal */
  constructor(host: ProfilesHost) {
    this.#host = host
  }

  /**
   * Returns a user's profile as an observable. Its value is undefined until the profile is known,
   * and also if there is no such user.
   *
   * The first subscription loads the profile from the storage. While the observable has
   * subscribers, the profile is fetched from the cluster every 15 minutes, and soon after a message
   * from that user. Up to 100 profiles share one request. A profile that came with the conversation
   * list lacks `custom` until the profile is fetched; see `refresh`.
   */
  observe(userId: string): Observable<User | undefined> {
    return this.#host.cache.observe(userId)
  }

  /**
   * Fetches a user's profile from the cluster now. Rejects with `no_such_user` if the user does not
   * exist.
   */
  async get(userId: string): Promise<User> {
    return this.#host.rest.people.user(userId)
  }

  /**
   * Makes sure that a profile which is being observed is fetched again within ten seconds. If the
   * profile lacks `custom`, it is fetched at once. Call this when a user is shown prominently.
   */
  refresh(userId: string): void {
    this.#host.cache.refresh(userId)
  }

  /**
   * Returns the image of a profile's `avatar`, or undefined if the profile has no avatar. Each
   * version of an avatar is downloaded once, and then stored.
   */
  async avatar({ userId, avatar }: Pick<User, 'userId' | 'avatar'>): Promise<Blob | undefined> {
    const { store } = this.#host
    pathSegment('userId', userId) // Throws unless it is an id.
    if (!avatar) return undefined
    const [row] = await store.get([userId])
    if (row?.image && row.profile?.avatar === avatar) return row.image
    const image = await this.download({ user: userId })
    await store.putImage(userId, avatar, image)
    return image
  }

  /** @internal Queues the download of a user's or a group's avatar, and resolves with the image. */
  download(owner: { user: string } | { group: string }): Promise<Blob> {
    const download = this.#queues.shift()!.then(() => this.#host.rest.files.downloadAvatar(owner))
    this.#queues.push(download.catch(() => {}))
    return download
  }

  /** Sets this user's display name; an empty one removes it. Rejects with `too_large` above 256 bytes. */
  async setDisplayName(displayName: string): Promise<void> {
    if (typeof displayName !== 'string') throw invalid('displayName', 'must be a string')
    await this.#changeOwn(() =>
      this.#host.rest.call('put', '/v1/users/me/profile', { body: { displayName } }),
    )
  }

  /** Sets this user's avatar to a PNG, JPEG or WebP image of at most `AVATAR_BYTES_MAX`; `null` removes it. */
  async setAvatar(image: Blob | null): Promise<void> {
    checkAvatar(image)
    await this.#changeOwn(() => this.#host.rest.files.setAvatar(image))
  }

  /**
   * Finds up to `limit` users (20 by default, at most 50), and adds their profiles to the cache.
   *
   * The query always matches an exact user id. If the cluster allows searching, it also matches the
   * start of an id, or the start of a word in a display name.
   */
  async findUsers(query: string, { limit = 20 }: { limit?: number } = {}): Promise<FoundUsers> {
    const me = this.#host.requireUser()
    if (typeof query !== 'string' || !query.trim())
      throw invalid('query', 'must be a string that is not empty')
    const response = await this.#host.rest.call('get', '/v1/users', { query: { query, limit } })
    const page = { ...response, users: response.users.map(toUser) }
    const found: Narrowed<typeof page, FoundUsers> = page
    await this.#host.cache.put(me, found.users)
    return found
  }

  async #changeOwn(change: () => Promise<unknown>): Promise<void> {
    const { cache, rest } = this.#host
    const me = this.#host.requireUser()
    await change()
    // Fetch the profile again, because the cluster normalises the display name. Ignore a failure of
    // this fetch, since the change has taken effect regardless.
    const profile = await rest.people.user(me).catch(() => undefined)
    if (!profile) return cache.expire(me)
    await cache.put(me, [profile])
    this.#host.onChanged(me)
  }
}
