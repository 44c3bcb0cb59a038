<!-- The menu of a row of the conversation list. The conversation's details offer the same. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Anchor } from '../../ui/gestures'
  import Menu, { type MenuItem } from '../../ui/Menu.svelte'
  import type { Chat } from '../chat.svelte'
  import DeleteHistoryDialog from '../details/DeleteHistoryDialog.svelte'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    conversation: Conversation
    anchor: Anchor
    close: () => void
  }
  const { chat, conversation, anchor, close }: Props = $props()
  /**
   * What is currently shown.
   *
   * `Menu` closes before it runs the chosen item, but the Delete item still needs this component to
   * open its dialog. So the `close` prop is not called at once. An effect calls it later, after the
   * item has run.
   */
  let step = $state<'menu' | 'closed' | 'delete'>('menu')

  const items = $derived.by((): MenuItem[] => {
    const { id, peer, last, unread, markedUnread, pinned, archived, muted } = conversation
    const { inbox } = chat.client
    const queue = (call: () => Promise<void>) => () => chat.notices.watch(call())
    return [
      unread > 0 || markedUnread
        ? {
            icon: 'read',
            label: t('inbox.markRead'),
            run: () => inbox.markRead({ conversation: id, seq: last }),
          }
        : {
            icon: 'unread',
            label: t('inbox.markUnread'),
            run: () => chat.markUnread(conversation),
          },
      {
        icon: 'pin',
        label: pinned ? t('inbox.unpin') : t('inbox.pin'),
        run: queue(() => (pinned ? inbox.unpin(peer) : inbox.pin(peer))),
      },
      {
        icon: muted ? 'bell' : 'muted',
        label: muted ? t('inbox.unmute') : t('inbox.mute'),
        run: queue(() => inbox.setNotifications(peer, muted ? 'all' : 'none')),
      },
      {
        icon: 'archive',
        label: archived ? t('inbox.unarchive') : t('inbox.archive'),
        run: queue(() => (archived ? inbox.unarchive(peer) : inbox.archive(peer))),
      },
      {
        icon: 'trash',
        label: t('history.delete'),
        isDangerous: true,
        run: () => (step = 'delete'),
      },
    ]
  })

  $effect(() => {
    if (step === 'closed') close()
  })
</script>

{#if step === 'menu'}
  <Menu
    {anchor}
    label={chat.titles.of(conversation)}
    part="conversation-menu"
    {items}
    close={() => (step = 'closed')}
  />
{:else if step === 'delete'}<DeleteHistoryDialog {chat} {conversation} {close} />{/if}
