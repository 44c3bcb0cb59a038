<!-- The conversation list with its filters, search results, and buttons for settings and new conversations. -->
<script lang="ts">
  import Avatar from '../common/Avatar.svelte'
  import Slot from '../common/Slot.svelte'
  import BackupPrompt from '../encryption/BackupPrompt.svelte'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import ConversationList from './ConversationList.svelte'
  import { unreadTotal } from './inbox'
  import SearchResults from './SearchResults.svelte'
  import UnreadBadge from './UnreadBadge.svelte'
  import { t } from '../i18n'

  const FILTERS = {
    inbox: { archived: false },
    unread: { unread: true },
    archive: { archived: true },
  }

  const { chat }: { chat: Chat } = $props()
  let typed = $state('')
  let view = $state<keyof typeof FILTERS>('inbox')
  let scroller = $state<HTMLElement>()
  let afterList: HTMLElement
  let isMarking = $state(false)
  let problem = $state('')
  const query = $derived(chat.access.shows('search') ? typed.trim() : '')
  const tag = $derived(chat.host.tag)
  const source = $derived(chat.client.inbox.list({ ...FILTERS[view], tag }))
  const mayStart = $derived(
    chat.access.shows('new-conversation') &&
      (chat.access.policies.startDirect !== 'backend' ||
        chat.access.policies.createGroup !== 'backend'),
  )
  /**
   * Whether the list of recent conversations holds all of the user's conversations. Only then is
   * the number of archived conversations known.
   */
  const isComplete = $derived(!chat.inbox.recent.hasMore)
  const archived = $derived(
    chat.inbox.recent.conversations.filter(
      (row) => row.archived && (!tag || row.tags?.includes(tag)),
    ),
  )
  const offersArchive = $derived(!isComplete || archived.length > 0)
  const waiting = $derived(
    chat.inbox.waiting.filter((message) => message.status !== 'failed').length,
  )

  $effect(() => {
    if (view === 'archive' && !offersArchive && !chat.inbox.recent.loading) view = 'inbox'
  })
  $effect(() => {
    void [view, query, tag]
    problem = ''
    scroller?.scrollTo(0, 0)
  })

  function toggle(wanted: typeof view) {
    view = view === wanted ? 'inbox' : wanted
  }
  function enterList(event: KeyboardEvent) {
    if (event.key !== 'ArrowDown' || event.isComposing) return
    event.preventDefault()
    scroller?.querySelector<HTMLElement>('li :is(a, button)')?.focus()
  }

  async function markAllRead() {
    if (isMarking) return
    isMarking = true
    problem = await chat.notices.attempt(() => chat.client.inbox.markAllRead())
    isMarking = false
  }
</script>

<nav class="sidebar" part="list" aria-label={t('sidebar.label')}>
  <header part="list-header">
    <div class="about">
      <Slot name="list-header">
        <Avatar user={chat.me} size="small" />
        <h1 class="cut"><bdi>{chat.nameOf(chat.me)}</bdi></h1>
      </Slot>
    </div>
    {#if chat.access.shows('settings')}
      <button
        class="icon"
        onclick={() => (chat.dialog = 'settings')}
        aria-label={t('settings.title')}
      >
        <Icon name="gear" />
      </button>
    {/if}
    {#if mayStart}
      <button
        class="icon"
        onclick={() => (chat.dialog = 'new')}
        aria-label={t('sidebar.newConversation')}
      >
        <Icon name="plus" />
      </button>
    {/if}
  </header>
  {#if (chat.connection.showOffline || chat.connection.isUnavailable) && !chat.connection.suspended}
    <p class="away" role="status">
      {t(chat.connection.isUnavailable ? 'sidebar.unavailable' : 'sidebar.offline', { waiting })}
      <button onclick={() => chat.client.reconnect()}>{t('sidebar.reconnect')}</button>
    </p>
  {/if}
  {#if chat.access.shows('search')}
    <input
      type="search"
      part="search"
      bind:value={typed}
      onkeydown={enterList}
      placeholder={t('search.placeholder')}
      aria-label={t('search.label')}
    />
  {/if}
  {#if !query && chat.access.shows('filters')}
    <div class="filters small">
      <button class="filter" aria-pressed={view === 'unread'} onclick={() => toggle('unread')}>
        {t('sidebar.onlyUnread')}
      </button>
      {#if offersArchive}
        <button class="filter" aria-pressed={view === 'archive'} onclick={() => toggle('archive')}>
          {isComplete
            ? t('sidebar.archivedCount', { count: archived.length })
            : t('sidebar.archived')}
          {#if isComplete && view !== 'archive'}<UnreadBadge unread={unreadTotal(archived)} />{/if}
        </button>
      {/if}
      <!-- It marks the whole account, and not only the conversations with the tag. -->
      {#if view === 'unread' && !tag}
        <button class="mark" onclick={markAllRead} aria-disabled={isMarking}>
          {isMarking ? t('sidebar.markingRead') : t('sidebar.markAllRead')}
        </button>
      {/if}
    </div>
    {#if problem}<p class="problem small" role="alert">{problem}</p>{/if}
  {/if}
  <!-- The Tab key would never reach the end of a list that keeps growing. -->
  {#if !isComplete}<button class="skip" onclick={() => afterList.focus()}>
      {t('sidebar.skip')}
    </button>{/if}
  <div class="scroll" bind:this={scroller}>
    <div>
      {#if query}
        <SearchResults {chat} {query} {scroller} />
      {:else}
        {#key source}
          <ConversationList {chat} {source} {scroller}>
            {#snippet empty()}
              {#if view !== 'inbox'}
                <p class="none soft">
                  {view === 'unread' ? t('sidebar.noneUnread') : t('sidebar.noneArchived')}
                </p>
              {:else if !offersArchive || tag}
                <div class="none soft">
                  <Slot name="empty-list">
                    {t('sidebar.empty')}
                    {#if mayStart && !tag}
                      <button class="main" onclick={() => (chat.dialog = 'new')}>
                        {t('sidebar.startOne')}
                      </button>{/if}
                  </Slot>
                </div>
              {/if}
            {/snippet}
          </ConversationList>
        {/key}
      {/if}
    </div>
  </div>
  {#if chat.notices.text && !chat.current.conversation}<p class="problem small" role="alert">
      {chat.notices.text}
    </p>{/if}
  <div tabindex="-1" bind:this={afterList}></div>
  <BackupPrompt {chat} />
</nav>

<style>
  .sidebar {
    display: flex;
    flex-direction: column;
    min-width: 0;
    min-height: 0;
    border-inline-end: 1px solid var(--line);
    background: var(--panel);
  }
  header {
    display: flex;
    align-items: center;
    gap: 0.2rem;
    padding: 0.7rem 0.8rem 0.4rem 1.1rem;
  }
  .about {
    display: flex;
    flex: 1;
    align-items: center;
    gap: 0.6rem;
    min-width: 0;
    min-height: 2.4rem;
  }
  h1 {
    font-size: 1.2rem;
  }
  input {
    margin: 0.2rem 0.8rem 0.6rem;
  }
  .away {
    display: flex;
    align-items: center;
    justify-content: space-between;
    margin: 0 0.8rem 0.5rem;
    padding: 0.25rem 0.3rem 0.25rem 0.8rem;
    border-radius: 0.6rem;
    background: var(--raised);
    font-size: 0.9rem;
  }
  .scroll {
    flex: 1;
    overflow-y: auto;
    padding: 0 0.5rem 0.5rem;
  }
  .filters {
    display: flex;
    flex-wrap: wrap;
    gap: 0.4rem;
    margin: 0 0.8rem 0.4rem;
  }
  .filters button {
    padding: 0.2rem 0.7rem;
    border-radius: 1rem;
    font-weight: 600;
  }
  .filter {
    display: flex;
    align-items: center;
    gap: 0.4rem;
    border: 1px solid var(--line);
  }
  .filter[aria-pressed='true'] {
    border-color: var(--accent);
    background: var(--accent);
    color: var(--on-accent);
  }
  .mark {
    margin-inline-start: auto;
    color: var(--accent);
  }
  .problem {
    margin: 0 1.1rem 0.4rem;
  }
  .skip {
    margin: 0 0.8rem 0.4rem;
  }
  .skip:not(:focus) {
    position: absolute;
    clip-path: inset(50%);
  }
  .none {
    padding: 1rem 0.7rem;
    display: grid;
    gap: 0.8rem;
    justify-items: start;
  }
</style>
