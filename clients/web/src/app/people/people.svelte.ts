// Users' names and avatars as Svelte state. A profile is observed while an effect reads it.

import { createContext } from 'svelte'
import { createSubscriber, SvelteMap } from 'svelte/reactivity'
import type { Client, Conversation, User } from '@synod/sdk'
import { isolate } from '../format'
import { t } from '../i18n'

/**
 * An avatar with a side longer than this is not shown. Even a file of only 64 KiB can decode to
 * gigabytes.
 */
const AVATAR_SIDE_PX_MAX = 2048
const LOAD_TIMEOUT_MS = 2_000

export class People {
  /**
   * Whether ids are shown beside names. They are shown where people sign in with their id, but not
   * where an application assigns ids that mean nothing to its users.
   */
  readonly showsIds: boolean
  readonly #client: Client
  // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It is filled while rendering.
  readonly #readers = new Map<string, () => User | undefined>()
  /** Object URLs, by user or `groupKey`. */
  readonly #avatarUrls = new SvelteMap<string, string>()
  /** The avatar version that was last requested, by user or `groupKey`. */
  // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It must not rerun its writer.
  readonly #avatarVersions = new Map<string, string | undefined>()
  /** Makes the effects that load avatars run again after a reconnect. */
  readonly #trackConnection: () => void

  constructor(client: Client, { showsIds }: { showsIds: boolean }) {
    this.showsIds = showsIds
    this.#client = client
    this.#trackConnection = createSubscriber((update) => client.on('connection', update))
    client.on('session', () => this.releaseAvatars())
  }

  releaseAvatars(): void {
    for (const key of [...this.#avatarUrls.keys()]) this.#setAvatarUrl(key, undefined)
    this.#avatarVersions.clear()
  }

  profile(userId: string): User | undefined {
    let read = this.#readers.get(userId)
    if (!read) {
      const { subscribe, getSnapshot } = this.#client.profiles.observe(userId)
      const track = createSubscriber(subscribe)
      read = () => {
        track()
        return getSnapshot()
      }
      this.#readers.set(userId, read)
    }
    return read()
  }

  /**
   * Loads profiles for code that reads names outside an effect. Resolves when the profiles are
   * known, or after a short timeout.
   */
  async load(userIds: string[]): Promise<void> {
    const loadOne = (userId: string) =>
      new Promise<void>((resolve) => {
        const { subscribe, getSnapshot } = this.#client.profiles.observe(userId)
        if (getSnapshot()) return resolve()
        const timer = setTimeout(finish, LOAD_TIMEOUT_MS)
        const unsubscribe = subscribe(finish)
        function finish() {
          clearTimeout(timer)
          unsubscribe()
          resolve()
        }
      })
    await Promise.all(userIds.map(loadOne))
  }

  /** Returns the display name, or the id if there is none or it is not known yet. */
  nameOf(userId: string): string {
    return this.profile(userId)?.displayName || userId
  }

  /**
   * Returns the user's name, followed by their id if ids are shown. Use it in a sentence in which
   * it matters exactly who is meant.
   */
  labelOf(userId: string): string {
    const name = this.nameOf(userId)
    if (name === userId) return userId
    return this.showsIds ? t('people.label', { name: isolate(name), userId }) : isolate(name)
  }

  /** Returns the URL of the image that `loadAvatar` has loaded. */
  avatarUrl(userId: string): string | undefined {
    return this.#avatarUrls.get(userId)
  }

  groupAvatarUrl(conversation: Conversation): string | undefined {
    return this.#avatarUrls.get(groupKey(conversation))
  }

  /** Loads the current version of a user's avatar. Call it in an effect. */
  loadAvatar(userId: string): void {
    const avatar = this.profile(userId)?.avatar
    this.#load(userId, avatar, () => this.#client.profiles.avatar({ userId, avatar }))
  }

  /** Like `loadAvatar`, for the picture of a group. */
  loadGroupAvatar(conversation: Conversation): void {
    const download = () => this.#client.groups.avatar(conversation)
    this.#load(groupKey(conversation), conversation.avatar, download)
  }

  #load(key: string, version: string | undefined, download: () => Promise<Blob | undefined>) {
    this.#trackConnection()
    if (this.#avatarVersions.get(key) === version) return
    this.#avatarVersions.set(key, version)
    const isCurrent = () => this.#avatarVersions.get(key) === version
    download()
      .then((image) => image && toSafeUrl(image))
      .then(
        (url) => {
          if (isCurrent()) this.#setAvatarUrl(key, url)
          else if (url) URL.revokeObjectURL(url)
        },
        () => {
          if (isCurrent()) this.#avatarVersions.set(key, '')
        }, // No version is empty, so the next call loads it again.
      )
  }

  #setAvatarUrl(key: string, url: string | undefined): void {
    const old = this.#avatarUrls.get(key)
    if (old) URL.revokeObjectURL(old)
    if (url) this.#avatarUrls.set(key, url)
    else this.#avatarUrls.delete(key)
  }
}

/** The space keeps this key distinct from all user ids, which cannot contain one. */
const groupKey = ({ id }: Conversation): string => `group ${id}`

/**
 * Returns an object URL for an image, unless the image is damaged or too large. Loading the image
 * to check it only reads its dimensions, and does not decode the pixels.
 */
async function toSafeUrl(blob: Blob): Promise<string | undefined> {
  const image = new Image()
  await new Promise((resolve) =>
    Object.assign(image, { onload: resolve, onerror: resolve, src: URL.createObjectURL(blob) }),
  )
  const side = Math.max(image.naturalWidth, image.naturalHeight)
  if (side > 0 && side <= AVATAR_SIDE_PX_MAX) return image.src
  URL.revokeObjectURL(image.src)
  return undefined
}

/** The Svelte context that provides the page's `People` to components that have no `chat`. */
export const [getPeople, setPeople] = createContext<People>()
