// The stored profiles and avatars, which let a client show names while it is offline.

import type { RunTransaction, Tables } from '../tables.js'
import type { User } from '../types.js'

/**
 * A user's profile as the cluster returned it at the time `fetchedAt`. `profile` is undefined if
 * the user does not exist.
 */
export interface ProfileRow {
  userId: string
  profile: User | undefined
  fetchedAt: number
  /** The profile came with an entry of the conversation list, and therefore lacks `custom`. */
  isPartial?: boolean | undefined
  /** The image of `profile.avatar`, once it was downloaded. */
  image?: Blob | undefined
}

/** The most profiles to keep; the least recently fetched are evicted first. */
export const PROFILES_MAX = 2_000
/**
 * Eviction runs once for every this many written rows. It does not run more often because it reads
 * the whole table.
 */
const EVICTION_INTERVAL = 200

/**
 * Whether `me` is still signed in. A response can arrive after its user has signed out, and nothing
 * from it may be stored then.
 */
async function isSignedIn(tx: Tables, me: string): Promise<boolean> {
  return (await tx.meta.get('session'))?.user === me
}

export class ProfileStore {
  #untilEviction = 0

  constructor(private readonly run: RunTransaction) {}

  get(userIds: string[]): Promise<(ProfileRow | undefined)[]> {
    return this.run('read', (tx) => Promise.all(userIds.map((userId) => tx.profiles.get(userId))))
  }

  /**
   * Stores profiles that `me` fetched. A stored avatar image is kept if the new profile has the
   * same avatar version.
   */
  put(me: string, rows: ProfileRow[]): Promise<void> {
    return this.run('write', async (tx) => {
      if (await isSignedIn(tx, me)) await this.#write(tx, rows, (row) => row)
    })
  }

  /**
   * Stores the profiles that came with list entries, unless newer ones are stored. The `custom` of
   * a stored profile is kept.
   */
  putPartial(tx: Tables, rows: ProfileRow[]): Promise<void> {
    return this.#write(tx, rows, (row, old) => {
      if (old && old.fetchedAt >= row.fetchedAt) return old
      const custom = old?.profile?.custom
      const profile = row.profile && { ...row.profile, ...(custom && { custom }) }
      return { ...row, profile, isPartial: true }
    })
  }

  async #write(
    tx: Tables,
    rows: ProfileRow[],
    merge: (row: ProfileRow, old: ProfileRow | undefined) => ProfileRow,
  ): Promise<void> {
    const stored = await Promise.all(rows.map(({ userId }) => tx.profiles.get(userId)))
    for (const [at, old] of stored.entries()) {
      const row = merge(rows[at]!, old)
      await tx.profiles.put({
        ...row,
        image: old?.profile?.avatar === row.profile?.avatar ? old?.image : undefined,
      })
    }
    this.#untilEviction -= rows.length
    if (this.#untilEviction > 0) return
    this.#untilEviction = EVICTION_INTERVAL
    const newestFirst = (await tx.profiles.getAll()).sort((a, b) => b.fetchedAt - a.fetchedAt)
    for (const { userId } of newestFirst.slice(PROFILES_MAX)) await tx.profiles.delete(userId)
  }

  /**
   * Stores an avatar's image, unless the stored profile now refers to a different version of the
   * avatar.
   */
  putImage(userId: string, version: string, image: Blob): Promise<void> {
    return this.run('write', async (tx) => {
      const row = await tx.profiles.get(userId)
      if (row?.profile?.avatar === version) await tx.profiles.put({ ...row, image })
    })
  }
}
