// Users' presence as Svelte state. A user is watched only while an effect reads their presence.

import { createSubscriber } from 'svelte/reactivity'
import type { Client, Presence } from '@synod/sdk'

/** Scrolling changes the watched users with every row, and each change is a request. */
const BATCH_MS = 200
/** The cluster's limit. */
const WATCHED_MAX = 500

export class PresenceWatcher {
  readonly #client: Client
  #presence = $state.raw<Record<string, Presence | undefined>>({})
  /** For each watched user, the function that makes an effect a reader. */
  // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It is filled while rendering.
  readonly #trackers = new Map<string, () => void>()
  #isScheduled = false
  #unsubscribe: (() => void) | undefined

  constructor(client: Client) {
    this.#client = client
  }

  /** Call it in an effect or a template. */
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
