// Finds conversations by name.
//
// The most recent conversations are matched locally in the browser, which is immediate and works
// offline. The cluster searches the whole list.

import { direct, isValidId, type Conversation, type FoundConversations } from '@synod/sdk'
import type { Chat } from '../chat.svelte'
import { containsText } from '../sidebar/search'
import { observe } from './observe'

const DEBOUNCE_MS = 300

/** A search for conversations by name. It must be created while a component initialises. */
export class ConversationSearch {
  readonly #chat: Chat
  readonly #query: () => string
  readonly #snapshot = $derived.by(() =>
    observe(this.#chat.client.inbox.list({ tag: this.#chat.host.tag })),
  )
  /** The result pages that the cluster has returned so far, merged into one result. */
  #found = $state.raw<FoundConversations>()
  #isAsking = $state(false)
  /** Counts the queries, so that the answer to an earlier one is dropped. */
  #queries = 0

  constructor(chat: Chat, query: () => string) {
    this.#chat = chat
    this.#query = query
    // Ask the cluster only if the browser does not already have the whole list.
    const isNeeded = $derived(query() !== '' && this.#snapshot().hasMore)
    $effect(() => {
      void [query(), chat.host.tag]
      this.#found = undefined
      this.#isAsking = isNeeded
      const timer = isNeeded ? setTimeout(() => this.#ask(), DEBOUNCE_MS) : undefined
      return () => {
        this.#queries += 1
        clearTimeout(timer)
      }
    })
  }

  /**
   * The conversations that are matched locally, without the cluster, most recently active first.
   */
  get recent(): Conversation[] {
    return this.#snapshot().conversations
  }
  /** The user has older conversations than `recent`. */
  get hasOlder(): boolean {
    return this.#snapshot().hasMore
  }
  get isLoading(): boolean {
    return this.#isAsking || this.#snapshot().loading
  }
  /** There may be further matches: the cluster has another page, or did not answer in full. */
  get isIncomplete(): boolean {
    if (!this.#found) return this.#query() !== '' && this.hasOlder && !this.#isAsking
    return this.#found.next !== null || this.#found.incomplete
  }

  /** The conversations that match the query. For an empty query, these are all of `recent`. */
  readonly matches = $derived.by(() => {
    const query = this.#query()
    if (!query) return this.recent
    // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It is local to this function.
    const found = new Map(this.#found?.conversations.map((row) => [row.id, row]))
    // If a conversation is in both `recent` and the cluster's result, use the row from `recent`. It
    // is kept up to date, and the cluster's row is not.
    const recent = this.recent.filter(
      (row) => found.delete(row.id) || containsText(this.#chat.titles.searchable(row), query),
    )
    return [...recent, ...found.values()]
  })

  /** Asks for the next page, or repeats a request that failed. */
  searchMore(): void {
    if (!this.#isAsking) void this.#ask()
  }

  async #ask(): Promise<void> {
    const { client, host } = this.#chat
    const current = this.#queries
    const earlier = this.#found?.next ? this.#found : undefined
    this.#isAsking = true
    const query = this.#query()
    const [page, byId] = await Promise.all([
      client.inbox.find(query, { tag: host.tag, after: earlier?.next ?? undefined }),
      earlier ? undefined : this.#findByUserId(query.replace(/^@/, '')),
    ]).catch(() => []) // `isIncomplete` tells the user.
    if (current !== this.#queries) return
    this.#isAsking = false
    if (!page) return
    this.#found = {
      conversations: [...(earlier?.conversations ?? (byId ? [byId] : [])), ...page.conversations],
      next: page.next,
      incomplete: page.incomplete || earlier?.incomplete === true,
    }
  }

  /**
   * Finds a direct conversation by the other user's complete id. The cluster searches only display
   * names. But if the interface shows user ids, searching for an id should work too.
   */
  async #findByUserId(id: string): Promise<Conversation | undefined> {
    const { client, people } = this.#chat
    if (!people.showsIds || !isValidId(id)) return undefined
    return client.inbox.get(client.conversationId(direct(id)))
  }
}
