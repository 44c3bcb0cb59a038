<!-- The floating menu of a message: a row of reactions, and its actions. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import Menu, { type MenuItem, type MenuShortcut } from '../../ui/Menu.svelte'
  import type { Chat } from '../chat.svelte'
  import { MentionNames } from '../composer/mention-names'
  import { t } from '../i18n'
  import type { MessageDialog, MessageMenuRequest } from '../state/current.svelte'
  import { offeredActions, ownReactions, toggleReaction } from './actions'

  const {
    chat,
    conversation,
    request,
  }: { chat: Chat; conversation: Conversation; request: MessageMenuRequest } = $props()
  const REACTIONS = ['👍', '❤️', '😂', '😮', '😢', '🙏']
  /** The current version of the message, which may change while the menu is open. */
  const message = $derived(
    chat.current.view?.messages.find(({ seq }) => seq === request.message.seq) ?? request.message,
  )
  const offered = $derived(offeredActions(chat, conversation, message))
  const close = () => (chat.current.menu = undefined)

  const shortcuts = $derived.by((): MenuShortcut[] => {
    if (!offered?.react) return []
    const target = message
    const { anchor } = request
    const own = ownReactions(chat, target)
    return [
      ...REACTIONS.map((emoji) => ({
        emoji,
        label: t('actions.react', { reaction: emoji }),
        isChecked: own.includes(emoji),
        run: () => toggleReaction(chat, target, emoji),
      })),
      {
        icon: 'plus',
        label: t('actions.moreReactions'),
        run: () => (chat.current.dialog = { action: 'react', message: target, anchor }),
      },
    ]
  })

  const items = $derived.by((): MenuItem[] => {
    if (!offered) return []
    const target = message
    const { reply, edit } = request
    const { client, current, notices } = chat
    const isPinned = conversation.pins?.includes(target.seq)
    const ask = (action: Exclude<MessageDialog['action'], 'react'>) => () =>
      (current.dialog = { action, message: target })
    const copy = () =>
      navigator.clipboard.writeText(
        new MentionNames(chat.people).toNames(target.text, target.mentions),
      )
    const entries: (MenuItem | false)[] = [
      offered.reply && { icon: 'reply', label: t('actions.reply'), run: () => reply(target) },
      offered.thread && {
        icon: 'thread',
        label: target.thread ? t('thread.open') : t('thread.reply'),
        run: () => (current.threadRoot = target.thread ?? target.seq),
      },
      offered.copy && {
        icon: 'copy',
        label: t('actions.copy'),
        run: () => void copy().catch(() => notices.show(t('actions.copyFailed'))),
      },
      offered.forward && { icon: 'forward', label: t('actions.forward'), run: ask('forward') },
      offered.pin && {
        icon: 'pin',
        label: isPinned ? t('pins.unpin') : t('pins.pin'),
        run: () =>
          notices.watch(isPinned ? client.messages.unpin(target) : client.messages.pin(target)),
      },
      offered.edit && { icon: 'rename', label: t('actions.edit'), run: () => edit(target) },
      offered.receipts && { icon: 'read', label: t('receipts.title'), run: ask('receipts') },
      ...offered.added.map((action) => ({
        label: action.label,
        run: () => notices.watch(action.run()),
      })),
      offered.report && { icon: 'flag', label: t('report.open'), run: ask('report') },
      offered.removeReaction && {
        icon: 'smile',
        label: t('reactions.open'),
        run: ask('removeReaction'),
      },
      offered.delete && {
        icon: 'trash',
        label: t('actions.delete'),
        isDangerous: true,
        run: ask('delete'),
      },
    ]
    return entries.filter((entry) => entry !== false)
  })

  $effect(() => {
    if (!offered) close()
  })
</script>

<Menu
  anchor={request.anchor}
  label={t('actions.label')}
  part="message-menu"
  {shortcuts}
  {items}
  {close}
/>
