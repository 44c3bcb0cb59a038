<!-- The conversations whose name matches a query, and the messages that do. Older hits are loaded as the user scrolls. -->
<script lang="ts">
  import type { Message, SearchResult } from '@synod/sdk'
  import VirtualList from '../../ui/VirtualList.svelte'
  import type { Chat } from '../chat.svelte'
  import Boundary from '../common/Boundary.svelte'
  import { ConversationSearch } from '../common/conversation-search.svelte'
  import SearchMore from '../common/SearchMore.svelte'
  import { t } from '../i18n'
  import ConversationRows from './ConversationRows.svelte'
  import SearchHit from './SearchHit.svelte'

  const {
    chat,
    query,
    scroller,
  }: { chat: Chat; query: string; scroller: HTMLElement | undefined } = $props()
  const DEBOUNCE_MS = 300
  // svelte-ignore state_referenced_locally (a page has one chat)
  const names = new ConversationSearch(chat, () => query)
  /** The pages so far, as one result. */
  let found = $state.raw<SearchResult>()
  let problem = $state('')
  let isLoading = $state(false)
  let search: AbortController
  // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It is filled while rendering.
  const groupTitles = new Map<string, Promise<string>>()

  const keyOf = ({ conversation, seq }: Message) => `${conversation} ${seq}`

  /** Fetches the page after `previous`, or the first one. */
  async function fetchPage(previous?: SearchResult) {
    const { signal } = search
    let page: SearchResult | undefined
    isLoading = true
    const failure = await chat.notices.attempt(async () => {
      const options = { signal, deviceOnly: chat.connection.showOffline }
      const result = await chat.client.messages.search(
        query,
        previous?.next ? { ...options, after: previous.next } : options,
      )
      page = { ...result, messages: await withTag(result.messages) }
    })
    if (signal.aborted) return
    isLoading = false
    problem = failure
    if (page && previous) {
      const shown = new Set(previous.messages.map(keyOf))
      found = {
        ...page,
        messages: [...previous.messages, ...page.messages.filter((hit) => !shown.has(keyOf(hit)))],
        server: previous.server === 'complete' ? page.server : previous.server,
      }
    } else found = page ?? previous ?? { messages: [], server: 'complete' }
    // If the server is still indexing a large history, search again later. Each attempt finds older
    // messages.
    if (page?.indexing) fetchLater(previous)
  }
  /**
   * If the host limits the conversation list to a tag, keeps only the messages of conversations
   * with that tag. A search result then cannot lead to a conversation outside the list.
   */
  async function withTag(messages: Message[]): Promise<Message[]> {
    const { tag } = chat.host
    if (!tag) return messages
    const ids = [...new Set(messages.map(({ conversation }) => conversation))]
    const rows = await Promise.all(ids.map((id) => chat.client.inbox.get(id)))
    return messages.filter(({ conversation }) =>
      rows[ids.indexOf(conversation)]?.tags?.includes(tag),
    )
  }
  function fetchLater(previous?: SearchResult) {
    const { signal } = search
    isLoading = true
    setTimeout(() => {
      if (!signal.aborted) void fetchPage(previous)
    }, DEBOUNCE_MS)
  }
  function loadMore() {
    if (found?.next && !isLoading) void fetchPage(found)
  }

  $effect(() => {
    void [query, chat.host.tag]
    found = undefined
    problem = ''
    search = new AbortController()
    groupTitles.clear()
    fetchLater()
    return () => search.abort()
  })

  /**
   * Returns the title of a search result's group. It may have to be fetched, because the group may
   * be too old to be in the loaded list.
   */
  function groupTitleOf({ conversation, peer }: Message): Promise<string> {
    const title =
      groupTitles.get(conversation) ??
      chat.client.inbox.get(conversation).then(
        (row) => (row ? chat.titles.of(row) : peer.name),
        () => peer.name,
      )
    groupTitles.set(conversation, title)
    return title
  }
</script>

<ConversationRows {chat} conversations={names.matches} {scroller} />
<SearchMore search={names} />
{#if found}
  <h2 class="small soft">{t('search.messages')}</h2>
  {#if found.server !== 'complete'}
    <p class="partial" role="status">
      {found.indexing
        ? t('search.indexing')
        : found.server === 'incomplete'
          ? t('search.incomplete')
          : t('search.deviceOnly')}
    </p>
  {/if}
  <VirtualList
    items={found.messages}
    {keyOf}
    rowHeightEm={3.625}
    {scroller}
    label={t('search.hits')}
    hasMore={found.next !== undefined && !found.indexing}
    onNearEnd={loadMore}
  >
    {#snippet row(message)}
      <Boundary what="message"><SearchHit {chat} {message} {groupTitleOf} /></Boundary>
    {/snippet}
  </VirtualList>
  {#if problem}<p class="note soft small">{problem}</p>{/if}
  {#if found.next && !found.indexing}
    <button onclick={loadMore} aria-disabled={isLoading}>
      {isLoading ? t('log.loading') : t('search.more')}
    </button>
  {:else if found.messages.length === 0 && !found.indexing && !problem}
    <p class="note soft small">{t('search.none')}</p>
  {/if}
  {#if names.hasOlder || names.recent.some((row) => row.encrypted)}
    <p class="note soft small">{t('search.encrypted')}</p>
  {/if}
{/if}

<style>
  h2 {
    padding: 0.9rem 0.6rem 0.3rem;
    font-weight: 600;
  }
  .partial {
    margin: 0 0.3rem 0.5rem;
    padding: 0.4rem 0.8rem;
    border-radius: 0.6rem;
    background: var(--raised);
    font-size: 0.9rem;
  }
  .note,
  button {
    width: 100%;
    padding: 1rem 0.7rem;
  }
</style>
