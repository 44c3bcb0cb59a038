// Finds conversations by name. The cluster has no such search, so the page looks through the most
// recent conversations, and through older ones on request.

import { onDestroy } from 'svelte'
import type { Conversation } from '@synod/sdk'
import type { Chat } from '../chat.svelte'
import { containsText } from '../sidebar/search'
import { observe } from './observe'

/** Pages of the list that the first query adds to the search, and that each request for older ones adds. */
const FIRST_PAGES = 4
const OLDER_PAGES = 33
const DEBOUNCE_MS = 300
/** Each user that the cluster finds costs a request for the conversation. */
const FOUND_USERS_MAX = 5

/** Create it while a component initialises. */
export class ConversationSearch {
  readonly #chat: Chat
  readonly #query: () => string
  readonly #window
  readonly #snapshot
  /** Direct conversations beyond the window, with users that the cluster found. */
  #found = $state.raw<Conversation[]>([])
  #hasGrown = false
  #isGrowing = $state(false)
  #isDestroyed = false

  /** Without `findsUsers`, the caller asks the cluster for users itself. */
  constructor(chat: Chat, query: () => string, { findsUsers = true } = {}) {
    this.#chat = chat
    this.#query = query
    this.#window = chat.client.conversationList()
    this.#snapshot = observe(this.#window)
    onDestroy(() => {
      this.#isDestroyed = true
    })
    const isPartial = $derived(query() !== '' && this.hasOlder)
    $effect(() => {
      const wanted = query()
      this.#found = []
      if (!isPartial) return
      let isCurrent = true
      const timer = setTimeout(async () => {
        if (!this.#hasGrown) void this.#grow(FIRST_PAGES)
        // After a failure, the page still says that older conversations were not searched.
        const found = findsUsers ? await this.#findByUser(wanted).catch(() => []) : []
        if (isCurrent) this.#found = found
      }, DEBOUNCE_MS)
      return () => {
        isCurrent = false
        clearTimeout(timer)
      }
    })
  }

  /** The conversations that are searched, most recently active first. */
  get searched(): Conversation[] {
    return this.#snapshot().conversations
  }
  get hasOlder(): boolean {
    return this.#snapshot().hasMore
  }
  get isLoading(): boolean {
    return this.#isGrowing || this.#snapshot().loading
  }

  /** All of `searched` for an empty query. */
  readonly matches = $derived.by(() => {
    const query = this.#query()
    if (!query) return this.searched
    const named = this.searched.filter((row) =>
      containsText(this.#chat.searchableTitleOf(row), query),
    )
    return [...named, ...this.#found.filter((row) => !named.some(({ id }) => id === row.id))]
  })

  searchOlder(): void {
    void this.#grow(OLDER_PAGES)
  }

  async #grow(pages: number): Promise<void> {
    if (this.#isGrowing) return
    this.#hasGrown = this.#isGrowing = true
    let list = await this.#window.load()
    for (let page = 0; page < pages && list.hasMore && !this.#isDestroyed; page += 1)
      list = await this.#window.loadMore()
    this.#isGrowing = false
  }

  async #findByUser(query: string): Promise<Conversation[]> {
    const { client } = this.#chat
    const { users } = await client.profiles.findUsers(query, { limit: FOUND_USERS_MAX })
    const rows = await Promise.all(
      users.map(({ userId }) =>
        client.conversation(client.conversationId({ kind: 'direct', name: userId })),
      ),
    )
    return rows.filter((row) => row !== undefined)
  }
}
