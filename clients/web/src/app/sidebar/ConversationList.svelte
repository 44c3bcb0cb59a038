<!-- The conversations that pass a filter. More are loaded as the user scrolls. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { ConversationWindow } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { observe } from '../common/observe'
  import { t } from '../i18n'
  import ConversationRows from './ConversationRows.svelte'

  interface Props {
    chat: Chat
    source: ConversationWindow
    scroller: HTMLElement | undefined
    /** Shown only once the list is known to be empty. */
    empty: Snippet
  }
  const { chat, source, scroller, empty }: Props = $props()
  const read = $derived(observe(source))
  const { conversations, hasMore, loading } = $derived(read())
  const progress = $derived(
    chat.connection.showOffline ? t('sidebar.moreOffline') : t('log.loading'),
  )

  /**
   * Extends the list. It first waits for any load in progress, because `source.loadMore` does
   * nothing while the list is loading.
   */
  async function loadMore() {
    const { length } = conversations
    const loaded = await source.load()
    if (loaded.conversations.length <= length) await source.loadMore()
  }
</script>

<ConversationRows {chat} {conversations} {scroller} {hasMore} onNearEnd={loadMore} />
{#if hasMore}
  <button class="soft" onclick={loadMore} aria-disabled={loading}>
    {loading ? progress : t('sidebar.more')}
  </button>
{:else if loading}
  <p class="soft">{progress}</p>
{:else if conversations.length === 0}{@render empty()}{/if}

<style>
  p,
  button {
    width: 100%;
    padding: 1rem 0.7rem;
    text-align: center;
  }
</style>
