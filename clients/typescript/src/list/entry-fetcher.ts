// Fetches entries of the conversation list in the calling tab, for calls that wait for them. Everything
// else asks the leader tab (see sync.ts).

import type { ConversationId } from '../ids.js'
import type { Conversation } from '../records.js'
import type { ListResponse, RestClient } from '../rest.js'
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

  /** Like `refetch`, but shares a request that is in flight. */
  fetch(id: ConversationId): Promise<boolean> {
    const fetching =
      this.#inFlight.get(id) ?? this.refetch(id).finally(() => this.#inFlight.delete(id))
    this.#inFlight.set(id, fetching)
    return fetching
  }

  /** Fetches and stores an entry of the list, for a call that waits for it. Returns whether there is one. */
  async refetch(id: ConversationId): Promise<boolean> {
    const me = this.context.requireUser()
    const response = await this.context.rest.conversation(id, me)
    if (response) await this.merge(me, response)
    // The leader decides whether an absent conversation is gone, since it knows of joins that the list lags behind.
    else this.context.tabs.request({ kind: 'list', request: { kind: 'entry', id } })
    return response !== undefined
  }

  /** Stores entries that a call has fetched, and returns the stored conversations. */
  async merge(me: string, { entries, profiles }: ListResponse): Promise<Conversation[]> {
    const isStale = () => this.context.source.userId !== me
    const { updates, merged } = await this.context.store.mergeList(entries, { profiles }, isStale)
    this.context.tabs.broadcast({ kind: 'changed', updates })
    this.context.tabs.request({ kind: 'list', request: { kind: 'merged', entries: merged } })
    return merged.map(({ row }) => row)
  }
}
