<!-- Conversations as links, with their last message and unread count. -->
<script lang="ts">
  import type { ComponentProps } from 'svelte'
  import type { Conversation } from '@synod/sdk'
  import { onContextMenu, type Anchor } from '../../ui/gestures'
  import Icon from '../../ui/Icon.svelte'
  import VirtualList from '../../ui/VirtualList.svelte'
  import type { Chat } from '../chat.svelte'
  import ConversationAvatar from '../common/ConversationAvatar.svelte'
  import Boundary from '../common/Boundary.svelte'
  import ConversationName from '../common/ConversationName.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { mentionCandidates } from '../composer/mention-names'
  import { formatShortDate, isFromUnapprovedDevice, messageSummary } from '../format'
  import { t } from '../i18n'
  import Lazy from '../common/Lazy.svelte'
  import { dialogs } from '../lazy-modules'
  import { previewText } from '../message/preview-text'
  import { pinnedFirst } from './inbox'
  import UnreadBadge from './UnreadBadge.svelte'

  interface Props {
    chat: Chat
    conversations: Conversation[]
    scroller: HTMLElement | undefined
    hasMore?: boolean
    onNearEnd?: () => void
  }
  const { chat, conversations, ...list }: Props = $props()
  let menu = $state.raw<{ conversation: Conversation; anchor: Anchor }>()
  const closeMenu = () => (menu = undefined)

  function openMenu(conversation: Conversation, anchor: Anchor): boolean {
    // A conversation that has only a draft gets no menu, because the cluster has no list entry for
    // the menu to change.
    if (conversation.peer.kind === 'direct' && conversation.last === 0) return false
    menu = { conversation, anchor }
    return true
  }

  function preview({
    id,
    lastMessage,
    peer,
    encrypted,
  }: Conversation): ComponentProps<typeof MessagePreview> {
    const next = chat.inbox.waiting.findLast((message) => message.conversation === id)
    if (next)
      return { who: t('sidebar.you'), what: previewText(next, chat) || next.files[0]?.name || '' }
    if (!lastMessage)
      return { what: t(encrypted ? 'sidebar.noEncryptedMessages' : 'sidebar.noMessages') }
    const who = lastMessage.system
      ? ''
      : lastMessage.sender === chat.me
        ? t('sidebar.you')
        : peer.kind === 'group'
          ? chat.nameOf(lastMessage.sender)
          : ''
    return {
      who,
      what: messageSummary(lastMessage, chat),
      isWarning: isFromUnapprovedDevice(lastMessage),
    }
  }

  /**
   * Returns the preview of a draft. In an encrypted conversation, mentions are not resolved to
   * names, because looking up a mentioned user would reveal a word of the draft to the cluster.
   */
  function draftPreview({
    draft,
    draftFiles = 0,
    peer,
    encrypted,
    encryptionRequested,
  }: Conversation): string {
    if (!draft) return t('sidebar.draftFiles', { count: draftFiles })
    if (chat.people.showsIds || peer.kind === 'direct' || encrypted || encryptionRequested)
      return draft
    return previewText({ text: draft, mentions: mentionCandidates(draft) }, chat)
  }

  /**
   * Returns the time of the message in the preview. This can differ from the conversation's `at`,
   * because an imported message is older than its conversation.
   */
  function previewTime({ id, lastMessage, at }: Conversation): number {
    return (
      chat.inbox.waiting.findLast((message) => message.conversation === id)?.at ??
      lastMessage?.at ??
      at
    )
  }
</script>

<VirtualList
  items={pinnedFirst(conversations)}
  keyOf={({ id }) => id}
  rowHeightEm={3.875}
  {...list}
>
  {#snippet row(row)}
    {@const at = previewTime(row)}
    {@const href = chat.host.linkTo?.(row.peer)}
    <Boundary what="conversation">
      <svelte:element
        this={href ? 'a' : 'button'}
        class="conversation"
        part={chat.current.conversation?.id === row.id ? 'row current-row' : 'row'}
        {...href ? { href } : { onclick: () => chat.show(row.peer) }}
        {@attach onContextMenu((anchor) => openMenu(row, anchor))}
        aria-current={chat.current.conversation?.id === row.id ? 'page' : undefined}
      >
        <ConversationAvatar
          {chat}
          conversation={row}
          online={row.peer.kind === 'direct' &&
            chat.connection.online &&
            chat.presence.of(row.peer.name)?.online}
        />
        <span class="cut title" class:unread={row.unread > 0 || row.markedUnread}>
          <ConversationName {chat} conversation={row} withMembers />
        </span>
        <span class="when small soft">
          {#if row.pinned}<Icon name="pin" size={14} /><span class="sr-only">
              {t('sidebar.pinned')}
            </span>{/if}
          {#if row.muted}<Icon name="muted" size={14} /><span class="sr-only">
              {t('notifications.muted')}
            </span>{:else if row.mentionsOnly}<Icon name="mention" size={14} /><span
              class="sr-only"
            >
              {t('level.mentions')}
            </span>{/if}
          <time datetime={new Date(at).toISOString()}>{formatShortDate(at)}</time>
        </span>
        <span class="small soft preview">
          {#if chat.inbox.typing.get(row.id)}<em>
              {t('sidebar.typing')}
            </em>{:else if (row.draft || row.draftFiles) && chat.current.conversation?.id !== row.id}<span
              class="draft"
            >
              <MessagePreview who={t('sidebar.draft')} what={draftPreview(row)} />
            </span>{:else}<MessagePreview {...preview(row)} />{/if}
        </span>
        <span class="badges">
          {#if row.mentions > 0}<span class="mentioned">
              <Icon name="mention" size={14} /><span class="sr-only">
                {t('sidebar.mentions', { count: row.mentions })}
              </span>
            </span>{/if}
          <UnreadBadge
            unread={{ count: row.unread, capped: row.unreadCapped ?? false }}
            muted={row.muted || row.mentionsOnly}
            isMarked={row.markedUnread}
          />
        </span>
      </svelte:element>
    </Boundary>
  {/snippet}
</VirtualList>
{#each menu ? [menu] : [] as request (request)}
  <Lazy source={dialogs} close={closeMenu}>
    {#snippet children({ ConversationMenu })}<ConversationMenu
        {chat}
        {...request}
        close={closeMenu}
      />{/snippet}
  </Lazy>
{/each}

<style>
  .conversation {
    width: 100%;
    text-align: start;
    display: grid;
    grid-template-columns: auto 1fr auto;
    column-gap: 0.8rem;
    align-items: center;
    align-content: center;
    padding-inline: 0.6rem;
    border-radius: var(--round);
    color: inherit;
    text-decoration: none;
    user-select: none;
    -webkit-touch-callout: none;
  }
  .conversation:hover {
    background: var(--paper);
  }
  .conversation:focus-visible {
    outline-offset: -2px;
  }
  .conversation[aria-current] {
    background: var(--raised);
  }
  .conversation > :global(.avatar) {
    grid-row: span 2;
  }
  .unread {
    font-weight: 700;
  }
  .preview {
    grid-column: 2;
    min-width: 0;
  }
  .when,
  .badges {
    position: relative;
    display: flex;
    align-items: center;
    justify-self: end;
    gap: 0.3rem;
  }
  .mentioned {
    display: grid;
    place-items: center;
    width: 1.15rem;
    height: 1.15rem;
    border-radius: 50%;
    background: var(--accent);
    color: var(--on-accent);
  }
  em,
  .draft :global(bdi) {
    color: var(--accent);
    font-style: normal;
  }
</style>
