<!-- The conversation list, search results, and buttons for settings and new conversations. -->
<script lang="ts">
  import type { Conversation, Message, SearchResult } from '@synod/sdk'
  import Avatar from '../common/Avatar.svelte'
  import BackupPrompt from '../encryption/BackupPrompt.svelte'
  import NewConversation from './NewConversation.svelte'
  import Boundary from '../common/Boundary.svelte'
  import type { Chat } from '../chat.svelte'
  import ConversationName from '../common/ConversationName.svelte'
  import Settings from '../settings/Settings.svelte'
  import Icon from '../../ui/Icon.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { formatShortDate, formatDateTime, messageSummary } from '../format'
  import { plainText } from '../message/markup'
  import { pinnedFirst, unreadTotal } from './inbox'
  import UnreadBadge from './UnreadBadge.svelte'
  import { containsText } from './search'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  let sheet = $state<'new' | 'settings' | undefined>()
  let query = $state('')
  let found = $state.raw<Message[] | undefined>()
  let server = $state<SearchResult['server']>()
  let indexing = $state(false)
  let problem = $state('')
  const archived = $derived(chat.conversations.filter((row) => row.archived))
  let wantsArchive = $state(false)
  const showsArchive = $derived(wantsArchive && archived.length > 0)
  /** A search covers both lists. */
  const names = $derived(
    pinnedFirst(
      chat.conversations.filter((row) => {
        return query.trim()
          ? containsText(chat.searchableTitleOf(row), query.trim())
          : (row.archived ?? false) === showsArchive
      }),
    ),
  )
  const waiting = $derived(chat.waiting.filter((message) => message.status !== 'failed').length)

  $effect(() => {
    if (archived.length === 0) wantsArchive = false
  })
  /** Debounced search. It is repeated while the server indexes a large history. */
  $effect(() => {
    const term = query.trim()
    found = undefined
    problem = ''
    if (!term) return
    const search = new AbortController()
    const run = async () => {
      let result: SearchResult | undefined
      const options = { signal: search.signal, deviceOnly: chat.showOffline }
      const failure = await chat.attempt(async () => {
        result = await chat.client.search(term, options)
      })
      if (search.signal.aborted) return
      problem = failure
      found = result?.messages ?? []
      server = result?.server
      indexing = result?.indexing ?? false
      if (indexing) timer = setTimeout(run, 300)
    }
    let timer = setTimeout(run, 300)
    return () => {
      clearTimeout(timer)
      search.abort()
    }
  })

  function preview({ id, lastMessage, peer }: Conversation): { who?: string; what: string } {
    const next = chat.waiting.findLast((message) => message.conversation === id)
    if (next)
      return { who: t('sidebar.you'), what: plainText(next, chat) || next.files[0]?.name || '' }
    if (!lastMessage) return { what: t('sidebar.noMessages') }
    const who = lastMessage.system
      ? ''
      : lastMessage.sender === chat.me
        ? t('sidebar.you')
        : peer.kind === 'group'
          ? chat.nameOf(lastMessage.sender)
          : ''
    return { who, what: messageSummary(lastMessage, chat) }
  }

  /** Returns the time of the message in the preview. An imported one is older than its conversation. */
  function previewTime({ id, lastMessage, at }: Conversation): number {
    return (
      chat.waiting.findLast((message) => message.conversation === id)?.at ?? lastMessage?.at ?? at
    )
  }

  function titleOf(message: Message): string {
    const row = chat.conversations.find(({ id }) => id === message.conversation)
    return row ? chat.titleOf(row) : message.peer.name
  }
</script>

<nav class="sidebar" aria-label={t('sidebar.label')}>
  <header>
    <Avatar user={chat.me} size="small" />
    <h1 class="cut"><bdi>{chat.nameOf(chat.me)}</bdi></h1>
    <button
      class="icon"
      onclick={() => {
        sheet = 'settings'
      }}
      aria-label={t('settings.title')}
    >
      <Icon name="gear" />
    </button>
    <button
      class="icon"
      onclick={() => {
        sheet = 'new'
      }}
      aria-label={t('sidebar.newConversation')}
    >
      <Icon name="plus" />
    </button>
  </header>
  {#if (chat.showOffline || chat.isUnavailable) && !chat.suspended}
    <p class="away" role="status">
      {t(chat.isUnavailable ? 'sidebar.unavailable' : 'sidebar.offline', { waiting })}
      <button onclick={() => chat.client.reconnect()}>{t('sidebar.reconnect')}</button>
    </p>
  {/if}
  <input
    type="search"
    bind:value={query}
    placeholder={t('search.placeholder')}
    aria-label={t('search.label')}
  />
  <div class="scroll">
    {#if archived.length > 0 && !query.trim()}
      <button
        class="archive"
        onclick={() => {
          wantsArchive = !showsArchive
        }}
        aria-pressed={showsArchive}
      >
        <Icon name={showsArchive ? 'back' : 'archive'} /><span class="cut">
          {t('sidebar.archived', { count: archived.length })}
        </span>
        {#if !showsArchive}<UnreadBadge unread={unreadTotal(archived)} />{/if}
      </button>
    {/if}
    <ul>
      {#each names as row (row.id)}
        {@const at = previewTime(row)}
        <li>
          <Boundary what="conversation">
            <a
              href="#{row.peer.kind === 'group' ? '+' : '@'}{encodeURIComponent(row.peer.name)}"
              aria-current={chat.open?.id === row.id ? 'page' : undefined}
            >
              <Avatar
                user={row.peer.kind === 'direct' ? row.peer.name : undefined}
                name={row.title}
                group={row.peer.kind === 'group'}
                online={chat.online && chat.presence[row.peer.name]?.online}
              />
              <span class="cut title" class:unread={row.unread > 0}>
                <ConversationName conversation={row} />
              </span>
              <span class="when small soft">
                {#if row.pinned}<Icon name="pin" size={14} /><span class="sr-only">
                    {t('sidebar.pinned')}
                  </span>{/if}
                {#if row.muted}<Icon name="muted" size={14} /><span class="sr-only">
                    {t('notifications.muted')}
                  </span>{/if}
                <time datetime={new Date(at).toISOString()}>{formatShortDate(at)}</time>
              </span>
              <span class="small soft preview">
                {#if chat.typing.get(row.id)}<em>
                    {t('sidebar.typing')}
                  </em>{:else if row.draft && chat.open?.id !== row.id}<span class="draft">
                    <MessagePreview who={t('sidebar.draft')} what={row.draft} />
                  </span>{:else}<MessagePreview {...preview(row)} />{/if}
              </span>
              <UnreadBadge
                unread={{ count: row.unread, capped: row.unreadCapped ?? false }}
                muted={row.muted}
              />
            </a>
          </Boundary>
        </li>
      {:else}
        {#if !query && archived.length === 0}<li class="none soft">
            {t('sidebar.empty')}
            <button
              class="main"
              onclick={() => {
                sheet = 'new'
              }}
            >
              {t('sidebar.startOne')}
            </button>
          </li>{/if}
      {/each}
    </ul>
    {#if found}
      <h2 class="small soft">{t('search.messages')}</h2>
      {#if server && server !== 'complete'}
        <p class="away partial" role="status">
          {indexing
            ? t('search.indexing')
            : server === 'incomplete'
              ? t('search.incomplete')
              : t('search.deviceOnly')}
        </p>
      {/if}
      <ul>
        {#each found as message (`${message.conversation} ${message.seq}`)}
          <li>
            <Boundary what="message">
              <button
                class="found"
                onclick={() => chat.seek(message)}
                title={formatDateTime(message.at)}
              >
                <span class="cut">
                  <bdi>{titleOf(message)}</bdi>
                  <span class="small soft">{formatShortDate(message.at)}</span>
                </span>
                <span class="small soft">
                  <MessagePreview
                    who={message.sender === chat.me
                      ? t('sidebar.you')
                      : chat.nameOf(message.sender)}
                    what={plainText(message, chat)}
                  />
                </span>
              </button>
            </Boundary>
          </li>
        {:else}{#if !indexing}<li class="none soft small">
              {problem || t('search.none')}
            </li>{/if}{/each}
        {#if chat.conversations.some((row) => row.encrypted)}<li class="none soft small">
            {t('search.encrypted')}
          </li>{/if}
      </ul>
    {/if}
  </div>
  <BackupPrompt {chat} />
</nav>
{#if sheet === 'new'}<NewConversation
    {chat}
    close={() => {
      sheet = undefined
    }}
  />{/if}
{#if sheet === 'settings'}<Settings
    {chat}
    close={() => {
      sheet = undefined
    }}
  />{/if}

<style>
  .sidebar {
    display: flex;
    flex-direction: column;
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
  h1 {
    flex: 1;
    margin-inline-start: 0.4rem;
    font-size: 1.2rem;
  }
  h2 {
    padding: 0.9rem 1.1rem 0.3rem;
    font-weight: 600;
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
  a {
    display: grid;
    grid-template-columns: auto 1fr auto;
    column-gap: 0.8rem;
    align-items: center;
    padding: 0.6rem;
    border-radius: var(--round);
    color: inherit;
    text-decoration: none;
  }
  a:hover {
    background: var(--paper);
  }
  a[aria-current] {
    background: var(--raised);
  }
  a > :global(.avatar) {
    grid-row: span 2;
  }
  .unread {
    font-weight: 700;
  }
  .preview {
    grid-column: 2;
    min-width: 0;
  }
  .archive {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    width: 100%;
    padding: 0.5rem 0.6rem;
    border-radius: var(--round);
    font-weight: 600;
    text-align: start;
  }
  .archive > :global(svg) {
    width: 2.6rem;
    color: var(--soft);
  }
  .archive .cut {
    flex: 1;
  }
  .when {
    position: relative;
    display: flex;
    align-items: center;
    justify-self: end;
    gap: 0.3rem;
  }
  .away.partial {
    margin-inline: 0.3rem;
    padding: 0.4rem 0.8rem;
  }
  em,
  .draft :global(bdi) {
    color: var(--accent);
    font-style: normal;
  }
  .none {
    padding: 1rem 0.7rem;
    display: grid;
    gap: 0.8rem;
    justify-items: start;
  }
  .found {
    display: grid;
    width: 100%;
    text-align: start;
  }
</style>
