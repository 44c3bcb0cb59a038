<!--
  Root component: the sign-in form, or the conversation list and the open conversation, side by side
  on wide screens.
-->
<script lang="ts">
  import { untrack } from 'svelte'
  import BackupDialog from './encryption/BackupDialog.svelte'
  import type { Chat } from './chat.svelte'
  import { formatProblem, formatUnread } from './format'
  import JoinDialog from './invitations/JoinDialog.svelte'
  import { observe } from './common/observe'
  import Sidebar from './sidebar/Sidebar.svelte'
  import SignIn from './account/SignIn.svelte'
  import ConversationView from './conversation/ConversationView.svelte'
  import { setPeople } from './people/people.svelte'
  import { t } from './i18n'

  const { chat }: { chat: Chat } = $props()
  setPeople(untrack(() => chat.people))
  const readUnread = observe(untrack(() => chat.client.unread))
  const unread = $derived({ count: readUnread().messages, capped: readUnread().capped })
  const title = $derived(
    chat.open ? t('app.titleOpen', { conversation: chat.titleOf(chat.open) }) : t('app.title'),
  )
  const badge = $derived(unread.count)

  // The icon of an installed app shows the number. A browser may lack the call, or refuse it.
  $effect(() => {
    navigator.setAppBadge?.(badge).catch(() => {})
  })
</script>

<svelte:head>
  <title
    >{unread.count > 0
      ? t('app.titleUnread', { unread: formatUnread(unread), title })
      : title}</title
  >
</svelte:head>

{#if chat.me}
  <main class="page" class:reading={chat.open}>
    {#if chat.suspended && chat.connection.error}<p class="suspended problem" role="alert">
        {formatProblem(chat.connection.error.problem)}
      </p>{/if}
    <Sidebar {chat} />
    <div class="content">
      {#if chat.open}
        {#key chat.open.id}<ConversationView {chat} conversation={chat.open} />{/key}
      {:else}
        <div class="empty">
          <img src="/icon.svg" alt="" width="56" height="56" />
          <h1>{t('app.greeting', { name: chat.nameOf(chat.me) })}</h1>
          <p class="soft">{t('app.chooseConversation')}</p>
        </div>
      {/if}
    </div>
  </main>
  {#if chat.invitation}{#key chat.invitation}<JoinDialog
        {chat}
        token={chat.invitation}
      />{/key}{/if}
  <BackupDialog {chat} />
{:else}
  {#key chat.owner}<SignIn {chat} />{/key}
{/if}
<p class="sr-only" role="status">{chat.announcement}</p>

<style>
  .page {
    display: grid;
    grid-template-columns: minmax(17rem, 23rem) 1fr;
    height: 100dvh;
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
  @media (max-width: 44rem) {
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
