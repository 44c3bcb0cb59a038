<!--
  The chat of a signed-in user, for the page and the custom elements: the conversation list and the
  open conversation, side by side if there is room. It fills its parent.
-->
<script lang="ts">
  import { onMount, untrack } from 'svelte'
  import type { Chat } from './chat.svelte'
  import Avatar from './common/Avatar.svelte'
  import Slot from './common/Slot.svelte'
  import Lazy from './common/Lazy.svelte'
  import { formatProblem } from './format'
  import { t } from './i18n'
  import { describeKeys, runShortcut } from './keyboard/shortcuts'
  import { conversationView, dialogs, preloadModules } from './lazy-modules'
  import { setPeople } from './people/people.svelte'
  import Sidebar from './sidebar/Sidebar.svelte'

  const { chat }: { chat: Chat } = $props()
  setPeople(untrack(() => chat.people))
  const hasList = $derived(chat.host.kind !== 'conversation')
  const isPage = $derived(chat.host.kind === 'page')
  /**
   * The lazily loaded modules are preloaded after this delay, even if the user has not interacted
   * yet. By then, the data for the first screen has arrived.
   */
  const PRELOAD_DELAY_MS = 3_000
  let root: HTMLElement

  function closeDialog() {
    chat.dialog = undefined
  }

  /**
   * When the chat is embedded in an application's page, it handles keyboard shortcuts only while it
   * has the focus.
   */
  function onKeydown(event: KeyboardEvent) {
    if (isPage || event.composedPath().includes(root)) runShortcut(chat, event)
  }

  onMount(() => {
    // An embedded element has no service worker to cache its modules, so load them at once, while
    // the network is available.
    if (!isPage) return preloadModules()
    const listening = new AbortController()
    for (const type of ['pointermove', 'pointerdown', 'keydown'])
      addEventListener(type, preloadModules, { once: true, signal: listening.signal })
    const timer = setTimeout(preloadModules, PRELOAD_DELAY_MS)
    return () => {
      listening.abort()
      clearTimeout(timer)
    }
  })
</script>

<svelte:window onkeydown={onKeydown} />

<div class="chat" bind:this={root}>
  <div class="page" class:reading={chat.current.conversation} class:single={!hasList}>
    {#if chat.connection.suspended && chat.connection.state.error}<p
        class="suspended problem"
        role="alert"
      >
        {formatProblem(chat.connection.state.error.problem)}
      </p>{/if}
    {#if hasList}<Sidebar {chat} />{/if}
    <div class="content">
      {#if chat.current.conversation}
        <Lazy source={conversationView} close={() => chat.show(undefined)}>
          {#snippet children({ default: ConversationView })}
            {#key chat.current.conversation?.id}<ConversationView
                {chat}
                conversation={chat.current.conversation!}
              />{/key}
          {/snippet}
        </Lazy>
      {:else if !chat.current.selected}
        <div class="empty" part="empty">
          <Slot name="empty">
            <Avatar user={chat.me} size="large" />
            <h1>{t('app.greeting', { name: chat.nameOf(chat.me) })}</h1>
            <p class="soft">{t('app.chooseConversation')}</p>
            <button class="small soft" onclick={() => (chat.dialog = 'shortcuts')}>
              {t('shortcuts.title')} <kbd class="key" dir="ltr">{describeKeys('help')}</kbd>
            </button>
          </Slot>
        </div>
      {/if}
    </div>
  </div>
</div>
{#if chat.invitation || chat.dialog || chat.backup.isDialogOpen}
  <Lazy source={dialogs} close={closeDialog}>
    {#snippet children({
      BackupDialog,
      JoinDialog,
      NewConversation,
      Settings,
      ShortcutsDialog,
      Switcher,
    })}
      {#if chat.invitation}{#key chat.invitation}<JoinDialog
            {chat}
            token={chat.invitation}
          />{/key}{/if}
      {#if chat.dialog === 'new'}<NewConversation {chat} close={closeDialog} />
      {:else if chat.dialog === 'settings'}<Settings {chat} close={closeDialog} />
      {:else if chat.dialog === 'switcher'}<Switcher {chat} close={closeDialog} />
      {:else if chat.dialog === 'shortcuts'}<ShortcutsDialog {chat} close={closeDialog} />{/if}
      <BackupDialog {chat} />
    {/snippet}
  </Lazy>
{/if}
<p class="sr-only" role="status">{chat.notices.announcement}</p>

<style>
  .chat {
    container-type: size;
    height: 100%;
  }
  .page {
    display: grid;
    grid-template-columns: minmax(17rem, 23rem) 1fr;
    height: 100%;
  }
  .single {
    grid-template-columns: 1fr;
  }
  .page:has(> .suspended) {
    grid-template-rows: auto minmax(0, 1fr);
  }
  .suspended {
    grid-column: 1 / -1;
    padding: 0.7rem 1rem;
    border-bottom: 1px solid var(--line);
    background: var(--panel);
    font-weight: 600;
    text-align: center;
  }
  .content {
    min-width: 0;
    min-height: 0;
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    background: var(--paper);
  }
  .empty {
    place-self: center;
    text-align: center;
    display: grid;
    justify-items: center;
    gap: 0.4rem;
    padding: 2rem;
  }
  h1 {
    font-size: 1.4rem;
    margin-top: 0.6rem;
    overflow-wrap: anywhere;
  }
  @container (max-width: 44em) {
    .page {
      grid-template-columns: 1fr;
    }
    .page:not(.reading) .content {
      display: none;
    }
    .page.reading :global(.sidebar) {
      display: none;
    }
  }
</style>
