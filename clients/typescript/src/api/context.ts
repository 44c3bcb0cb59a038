// The context that the client's groups of methods share. Each module of this directory is one such
// group, and one field of `Client`: `client.inbox`, `client.messages`, `client.groups` and so on.

import type { ConversationId, Peer } from '../ids.js'
import type { EntryFetcher } from '../list/entry-fetcher.js'
import type { Message } from '../records.js'
import type { RestClient } from '../rest.js'
import type { Store } from '../store.js'
import type { Tabs } from '../tabs.js'
import type { ViewSource } from '../timeline.js'

/** Identifies a stored message. A `Message` can be used as a `MessageRef`. */
export interface MessageRef {
  conversation: ConversationId
  seq: number
}

/** @internal */
export interface ClientContext {
  readonly store: Store
  readonly rest: RestClient
  readonly tabs: Tabs
  readonly source: ViewSource
  readonly entries: EntryFetcher
  /** Returns the signed-in user. Throws if there is none, or if the client is closed. */
  requireUser(this: void): string
  conversationId(peer: Peer): ConversationId
  /** Tells all tabs that the store has changed. */
  changed(this: void): void
  /** Runs `enqueue`, and waits for the cluster's response to the message or operation `id` that it queues. */
  waitFor(id: string, enqueue: () => Promise<unknown>): Promise<Message | undefined>
}
