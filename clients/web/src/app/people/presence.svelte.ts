// Users' presence as Svelte state. A user is watched only while an effect reads their presence.

import { createSubscriber } from 'svelte/reactivity'
import type { Client, Presence } from '@synod/sdk'

/**
 * Changes to the watched users are batched for this long. Scrolling changes them with every row,
 * and each change would otherwise be a request.
 */
const BATCH_MS = 200
/** The most users that the cluster lets one connection watch. */
const WATCHED_MAX = 500

export class PresenceWatcher {
  readonly #client: Client
  #presence = $state.raw<Record<string, Presence | undefined>>({})
  /**
   * The watched users by id, each with a function from Svelte's `createSubscriber`. Calling it
   * inside an effect tells Svelte that the effect uses this user's presence. Once no effect uses it
   * any more, the user is removed from this map and is no longer watched.
   */
  // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It is filled while rendering.
  readonly #trackers = new Map<string, () => void>()
  #isScheduled = false
  #unsubscribe: (() => void) | undefined

  constructor(client: Client) {
    this.#client = client
  }

  /**
   * Returns a user's presence, and watches that user. It only works inside an effect or a template.
   */
  of(userId: string): Presence | undefined {
    if (userId === this.#client.userId || !$effect.tracking()) return undefined
    const track =
      this.#trackers.get(userId) ??
      createSubscriber(() => {
        this.#trackers.set(userId, track)
        this.#schedule()
        return () => {
          this.#trackers.delete(userId)
          this.#schedule()
        }
      })
    track()
    return this.#presence[userId]
  }

  #schedule(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    setTimeout(() => {
      this.#isScheduled = false
      const users = [...this.#trackers.keys()].slice(0, WATCHED_MAX)
      const { subscribe, getSnapshot } = this.#client.presence(users)
      const previous = this.#unsubscribe
      this.#presence = getSnapshot()
      this.#unsubscribe = subscribe((presence) => {
        this.#presence = presence
      })
      previous?.()
    }, BATCH_MS)
  }
}
