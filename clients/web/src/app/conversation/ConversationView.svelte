<!-- One conversation: header, message log and composer. -->
<script lang="ts">
  import { can, type Conversation, type Message } from '@synod/sdk'
  import { isTouchScreen } from '../../ui/gestures'
  import BlockedNotice from '../moderation/BlockedNotice.svelte'
  import type { Chat } from '../chat.svelte'
  import Composer from '../composer/Composer.svelte'
  import ConversationHeader from './ConversationHeader.svelte'
  import Lazy from '../common/Lazy.svelte'
  import { dialogs } from '../lazy-modules'
  import PinnedBar from '../pins/PinnedBar.svelte'
  import SearchBar from './SearchBar.svelte'
  import MessageLog from './MessageLog.svelte'
  import ThreadPanel from '../thread/ThreadPanel.svelte'
  import PauseBanner from '../encryption/PauseBanner.svelte'
  import { counterpartOf } from '../state/access.svelte'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  let log: MessageLog
  let composer = $state<Composer>()!
  let replying = $state.raw<Message | undefined>()
  let editing = $state.raw<Message | undefined>()
  /**
   * The id of the open group while nothing is known about it. This can happen because a URL or an
   * application can name any group.
   */
  const unknownGroup = $derived(
    conversation.peer.kind === 'group' && conversation.memberCount === 0 ? conversation.id : '',
  )
  /**
   * Whether this view must show the offline status itself. The header normally shows it below the
   * title, but the application may have hidden or replaced the header.
   */
  const showsOffline = $derived(
    (chat.connection.showOffline || chat.connection.isUnavailable) &&
      (!chat.access.shows('header') || chat.host.fillsSlot?.('header')),
  )
  let isMissing = $state(false)

  $effect(() => {
    if (!unknownGroup || !chat.connection.online) return
    chat.client.inbox.get(unknownGroup).then(
      (found) => (isMissing = !found),
      () => {}, // The next connection asks again.
    )
  })

  const groupId = $derived(
    conversation.peer.kind === 'group' && !conversation.left ? conversation.peer.name : '',
  )

  // Fetch the group, which also stores the user's current role and capabilities. If that fails, the
  // previously stored values apply.
  $effect(() => {
    if (groupId && chat.connection.online) chat.client.groups.get(groupId).catch(() => {})
  })

  function closeSearch() {
    chat.current.isSearching = false
    if (!isTouchScreen()) composer?.focus()
  }

  function reply(message: Message) {
    editing = undefined
    replying = message
    composer?.focus()
  }
  function edit(message: Message) {
    editing = message
    composer?.focus()
  }
</script>

<section
  part="conversation"
  aria-label={t('conversation.label', { title: chat.titles.of(conversation) })}
>
  {#if chat.access.shows('header')}<ConversationHeader {chat} {conversation} />{/if}
  {#if showsOffline}<p class="note" part="offline" role="status">
      {chat.connection.isUnavailable ? t('header.unavailable') : t('header.offline')}
    </p>{/if}
  {#if chat.current.isSearching}<SearchBar {chat} {conversation} close={closeSearch} />
  {:else if conversation.pins?.length && !conversation.left}<PinnedBar {chat} {conversation} />{/if}
  <PauseBanner {chat} {conversation} />
  <MessageLog bind:this={log} {chat} {conversation} {reply} {edit} />
  {#if chat.notices.text}<p class="note problem" role="alert">{chat.notices.text}</p>{/if}
  {#if conversation.left}
    <p class="composer-notice">{t('conversation.left')}</p>
  {:else if unknownGroup && isMissing}
    <p class="composer-notice">{t('conversation.missing')}</p>
  {:else if !can(conversation, 'post')}
    <p class="composer-notice" part="read-only">
      {conversation.kind === 'channel' && !conversation.managed
        ? t('conversation.readOnly')
        : t('conversation.closed')}
    </p>
  {:else if chat.access.hasBlocked(conversation)}
    <BlockedNotice {chat} user={counterpartOf(conversation)!} />
  {:else if chat.access.shows('post')}
    <Composer
      bind:this={composer}
      {chat}
      {conversation}
      bind:replying
      bind:editing
      messages={chat.current.view?.messages ?? []}
      sent={() => log?.showNewest()}
    />
  {/if}
</section>
{#if chat.current.threadRoot}{#key chat.current.threadRoot}<ThreadPanel
      {chat}
      {conversation}
      root={chat.current.threadRoot}
    />{/key}{/if}
<!-- These are outside the log, which may drop their message meanwhile. -->
{#if chat.current.menu || chat.current.dialog}
  <Lazy source={dialogs} close={() => (chat.current.menu = chat.current.dialog = undefined)}>
    {#snippet children({ MessageDialogs, MessageMenu })}
      {#each chat.current.menu ? [chat.current.menu] : [] as request (request)}<MessageMenu
          {chat}
          {conversation}
          {request}
        />{/each}
      {#each chat.current.dialog ? [chat.current.dialog] : [] as dialog (dialog)}<MessageDialogs
          {chat}
          {dialog}
        />{/each}
    {/snippet}
  </Lazy>
{/if}

<style>
  section {
    position: relative;
    display: flex;
    flex-direction: column;
    min-height: 0;
    min-width: 0;
  }
  .note {
    margin: 1rem auto 0.6rem;
    font-size: 0.82rem;
    font-weight: 500;
    color: var(--soft);
    text-align: center;
    overflow-wrap: anywhere;
  }
</style>
