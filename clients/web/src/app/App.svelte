<!-- The root of our own page: its title, and the sign-in form or the chat. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Chat } from './chat.svelte'
  import { formatUnread } from './format'
  import { observe } from './common/observe'
  import SignIn from './account/SignIn.svelte'
  import ChatView from './ChatView.svelte'
  import { t } from './i18n'

  const { chat }: { chat: Chat } = $props()
  const readUnread = observe(untrack(() => chat.client.unread))
  const unread = $derived({ count: readUnread().messages, capped: readUnread().capped })
  const title = $derived(
    chat.current.conversation
      ? t('app.titleOpen', { conversation: chat.titles.of(chat.current.conversation) })
      : t('app.title'),
  )
  const badge = $derived(unread.count)

  // Show the unread count on the icon of an installed app. A browser may not have `setAppBadge`, or
  // may refuse the call.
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
  <main><ChatView {chat} /></main>
{:else}
  {#key chat.owner}<SignIn {chat} />{/key}
{/if}

<style>
  main {
    height: 100dvh;
  }
</style>
