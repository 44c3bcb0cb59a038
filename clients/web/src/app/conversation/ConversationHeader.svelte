<!-- The title and status of the open conversation, and the buttons that open its dialogs. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import ConversationAvatar from '../common/ConversationAvatar.svelte'
  import Slot from '../common/Slot.svelte'
  import type { Chat } from '../chat.svelte'
  import Lazy from '../common/Lazy.svelte'
  import { dialogs } from '../lazy-modules'
  import ConversationName from '../common/ConversationName.svelte'
  import EncryptionButton from '../encryption/EncryptionButton.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { formatPresence } from '../format'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  let showsDetails = $state(false)
  let showsEncryption = $state(false)
  const { peer } = $derived(conversation)
  const typist = $derived(chat.inbox.typing.get(conversation.id))
  const subtitle = $derived.by(() => {
    if (chat.connection.isUnavailable) return t('header.unavailable')
    if (chat.connection.showOffline) return t('header.offline')
    if (typist)
      return peer.kind === 'group'
        ? t('header.memberTyping', { name: chat.nameOf(typist) })
        : t('header.typing')
    if (chat.titles.membersBeside(conversation)) return chat.titles.membersBeside(conversation)
    if (peer.kind === 'group')
      return t('header.members', { kind: conversation.kind, count: conversation.memberCount })
    return chat.connection.online ? formatPresence(chat.presence.of(peer.name)) : ''
  })
  /**
   * The lock icon of an encrypted conversation is always shown, whichever features the application
   * has switched off.
   */
  const showsLock = $derived(conversation.encrypted || conversation.encryptionRequested)
</script>

<header part="header">
  {#if chat.host.kind !== 'conversation'}
    <button class="icon back" onclick={() => chat.show(undefined)} aria-label={t('header.back')}>
      <Icon name="back" />
    </button>
  {/if}
  <div class="about">
    <Slot name="header">
      <ConversationAvatar {chat} {conversation} />
      <div class="who">
        <h1 class="cut" part="title"><ConversationName {chat} {conversation} /></h1>
        <p class="cut small soft" part="subtitle">{subtitle}</p>
      </div>
    </Slot>
  </div>
  <Slot name="header-actions" />
  {#if !conversation.left && showsLock}
    <EncryptionButton
      {chat}
      {conversation}
      onclick={() => {
        showsEncryption = true
      }}
    />
  {/if}
  {#if !conversation.left && chat.access.shows('search')}
    <button
      class="icon"
      onclick={() => (chat.current.isSearching = !chat.current.isSearching)}
      aria-expanded={chat.current.isSearching}
      aria-label={t('shortcuts.search')}
    >
      <Icon name="search" />
    </button>
  {/if}
  {#if !conversation.left && chat.access.shows('details')}
    <button
      class="icon"
      onclick={() => {
        showsDetails = true
      }}
      aria-label={t('header.details')}
    >
      <Icon name="info" />
    </button>
  {/if}
</header>
{#if showsDetails || showsEncryption}
  <Lazy source={dialogs} close={() => (showsDetails = showsEncryption = false)}>
    {#snippet children({ ConversationDetails, Encryption })}
      {#if showsDetails && !conversation.left}
        <ConversationDetails
          {chat}
          {conversation}
          close={() => (showsDetails = false)}
          openEncryption={() => (showsEncryption = true)}
        />
      {/if}
      {#if showsEncryption}<Encryption
          {chat}
          {conversation}
          close={() => (showsEncryption = false)}
        />{/if}
    {/snippet}
  </Lazy>
{/if}

<style>
  /* Fixed height, so that the log does not shift when the second line appears. */
  header {
    display: flex;
    align-items: center;
    gap: 0.2rem;
    min-height: 4.1rem;
    padding: 0.6rem 1.1rem;
    border-bottom: 1px solid var(--line);
    background: var(--panel);
  }
  .about {
    display: flex;
    align-items: center;
    gap: 0.8rem;
  }
  .about,
  .who {
    flex: 1;
    min-width: 0;
  }
  h1 {
    font-size: 1.05rem;
  }
  .who p:empty {
    display: none;
  }
  .back {
    display: none;
    margin-inline-start: -0.6rem;
  }
  @container (max-width: 44em) {
    .back {
      display: inline-grid;
    }
    header {
      padding-inline: 0.8rem;
    }
  }
</style>
