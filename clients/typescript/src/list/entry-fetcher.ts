// Fetches entries of the conversation list directly in the calling tab, for API calls that must
// wait for an entry. All other fetches of the list go through the leader tab (see sync.ts).

import type { ConversationId } from '../ids.js'
import type { Conversation } from '../records.js'
import type { RestClient } from '../rest.js'
import type { ListResponse } from '../rest/list.js'
import type { Store } from '../store.js'
import type { Tabs } from '../tabs.js'
import type { ViewSource } from '../timeline.js'

/** @internal */
export class EntryFetcher {
  readonly #inFlight = new Map<ConversationId, Promise<boolean>>()

  constructor(
    private readonly context: {
      store: Store
      rest: RestClient
      tabs: Tabs
      source: ViewSource
      requireUser(): string
    },
  ) {}

  /**
   * Like `refetch`, but if a request for this entry is already in flight, waits for that request
   * instead of sending another.
   */
  fetch(id: ConversationId): Promise<boolean> {
    const fetching =
      this.#inFlight.get(id) ?? this.refetch(id).finally(() => this.#inFlight.delete(id))
    this.#inFlight.set(id, fetching)
    return fetching
  }

  /**
   * Fetches an entry of the list and stores it. Returns whether the cluster has an entry for the
   * conversation.
   */
  async refetch(id: ConversationId): Promise<boolean> {
    const me = this.context.requireUser()
    const response = await this.context.rest.list.entry(id, me)
    if (response) await this.merge(me, response)
    // The cluster has no entry. Let the leader tab decide whether that means that the conversation
    // is gone, because that tab knows of recent joins that the cluster's list does not show yet.
    else this.context.tabs.request({ kind: 'list', request: { kind: 'entry', id } })
    return response !== undefined
  }

  /** Stores entries that a call has fetched, and returns the stored conversations. */
  async merge(me: string, { entries, profiles }: ListResponse): Promise<Conversation[]> {
    const isStale = () => this.context.source.userId !== me
    const { updates, merged } = await this.context.store.list.merge(entries, { profiles }, isStale)
    this.context.tabs.broadcast({ kind: 'changed', updates })
    this.context.tabs.request({ kind: 'list', request: { kind: 'merged', entries: merged } })
    return merged.map(({ row }) => row)
  }
}
