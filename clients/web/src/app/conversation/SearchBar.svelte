<!-- Searches the open conversation. The log shows one match at a time, and Enter moves to the next older one. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Conversation, SearchResult } from '@synod/sdk'
  import { onEscape } from '../../ui/escape'
  import Icon from '../../ui/Icon.svelte'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    close,
  }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
  const DEBOUNCE_MS = 300
  const id = untrack(() => conversation.id)
  let typed = $state('')
  const query = $derived(typed.trim())
  /** The pages so far, as one result. */
  let found = $state.raw<SearchResult>()
  /** The index of the match that is shown. */
  let position = $state(0)
  let problem = $state('')
  let isLoading = false
  let search: AbortController
  const count = $derived(found?.messages.length ?? 0)
  const hasOlder = $derived(position + 1 < count || found?.next !== undefined)
  const limitation = $derived.by(() => {
    if (found?.indexing) return t('search.indexing')
    if (found?.server === 'incomplete') return t('search.incomplete')
    if (found && found.server !== 'complete') return t('search.deviceOnly')
    return found && count === 0 && conversation.encrypted ? t('search.encryptedConversation') : ''
  })

  /**
   * Shows the match at `index`. If that match is not loaded yet, this first fetches more pages of
   * results.
   */
  async function show(index: number) {
    const { signal } = search
    isLoading = true
    const failure = await chat.notices.attempt(async () => {
      while (!found || (index >= count && found.next)) {
        const options = {
          conversation: id,
          signal,
          deviceOnly: chat.connection.showOffline,
          after: found?.next,
        }
        const page = await chat.client.messages.search(query, options)
        signal.throwIfAborted()
        found = { ...page, messages: [...(found?.messages ?? []), ...page.messages] }
      }
    })
    if (signal.aborted) return
    isLoading = false
    problem = failure
    const match = found?.messages[index]
    if (!match) return
    position = index
    await chat.current.seek(match)
  }

  function step(by: number) {
    if (found && !isLoading && (by > 0 ? hasOlder : position > 0)) void show(position + by)
  }

  function onKeydown(event: KeyboardEvent) {
    const by = { Enter: event.shiftKey ? -1 : 1, ArrowUp: 1, ArrowDown: -1 }[event.key]
    if (!by || event.isComposing) return
    event.preventDefault()
    step(by)
  }

  $effect(() => {
    found = undefined
    position = chat.current.highlightedSeq = 0
    problem = ''
    search = new AbortController()
    const timer = query ? setTimeout(show, DEBOUNCE_MS, 0) : undefined
    return () => {
      search.abort()
      clearTimeout(timer)
      chat.current.highlightedSeq = 0
    }
  })
</script>

<div
  class="search"
  role="search"
  part="conversation-search"
  aria-label={t('shortcuts.search')}
  {@attach onEscape(close)}
>
  <div class="row">
    <input
      type="search"
      dir="auto"
      bind:value={typed}
      onkeydown={onKeydown}
      {@attach (field) => field.focus()}
      placeholder={t('shortcuts.search')}
      aria-label={t('shortcuts.search')}
    />
    <p class="small soft count" role="status">
      {#if count > 0}{t('search.position', {
          position: position + 1,
          count,
          more: found?.next !== undefined,
        })}
      {:else if found}{t('search.noMatch')}{/if}
    </p>
    <button
      class="icon"
      onclick={() => step(1)}
      aria-disabled={!hasOlder}
      aria-label={t('search.olderMatch')}
    >
      <Icon name="previous" />
    </button>
    <button
      class="icon"
      onclick={() => step(-1)}
      aria-disabled={position === 0}
      aria-label={t('search.newerMatch')}
    >
      <Icon name="next" />
    </button>
    <button class="icon" onclick={close} aria-label={t('search.close')}>
      <Icon name="close" />
    </button>
  </div>
  {#if problem || limitation}<p class="small soft">{problem || limitation}</p>{/if}
</div>

<style>
  .search {
    padding: 0.4rem 0.8rem;
    border-bottom: 1px solid var(--line);
    background: var(--panel);
  }
  .row {
    display: flex;
    align-items: center;
  }
  input {
    flex: 1;
    min-width: 0;
    padding-block: 0.35rem;
  }
  .count {
    padding-inline: 0.6rem 0.3rem;
    white-space: nowrap;
  }
  [aria-disabled='true'] {
    opacity: 0.4;
    cursor: default;
  }
</style>
