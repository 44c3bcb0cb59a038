<!-- The dialog that an entry of a message's menu has opened. -->
<script lang="ts">
  import { canForward } from '@synod/sdk'
  import Confirm from '../../ui/Confirm.svelte'
  import type { Chat } from '../chat.svelte'
  import EmojiPicker from '../emoji/EmojiPicker.svelte'
  import { t } from '../i18n'
  import QuotedMessage from '../moderation/QuotedMessage.svelte'
  import ReactionsDialog from '../moderation/ReactionsDialog.svelte'
  import ReportDialog from '../moderation/ReportDialog.svelte'
  import type { MessageDialog } from '../state/current.svelte'
  import { toggleReaction } from './actions'
  import ForwardDialog from './ForwardDialog.svelte'
  import Receipts from './Receipts.svelte'

  const { chat, dialog }: { chat: Chat; dialog: MessageDialog } = $props()
  const { message } = $derived(dialog)
  /**
   * The current version of the message. If the message is edited or deleted while the dialog is
   * open, its old text must not be forwarded.
   */
  const latest = $derived(
    chat.current.view?.messages.find(({ seq }) => seq === message.seq) ?? message,
  )
  const close = () => (chat.current.dialog = undefined)

  $effect(() => {
    if (dialog.action === 'forward' && !canForward(latest)) close()
  })
</script>

{#if dialog.action === 'react'}<EmojiPicker
    {chat}
    anchor={dialog.anchor}
    choose={(emoji) => toggleReaction(chat, latest, emoji)}
    {close}
  />
{:else if dialog.action === 'forward'}<ForwardDialog {chat} message={latest} {close} />
{:else if dialog.action === 'receipts'}<Receipts {chat} {message} {close} />
{:else if dialog.action === 'report'}<ReportDialog {chat} {message} {close} />
{:else if dialog.action === 'removeReaction'}<ReactionsDialog {chat} {message} {close} />
{:else}
  <Confirm
    title={t('deletion.ask')}
    action={t('deletion.action')}
    confirm={() => chat.notices.watch(chat.client.messages.delete(message))}
    {close}
  >
    <QuotedMessage {chat} {message} />
    <p>{message.sender === chat.me ? t('deletion.effect') : t('deletion.effectAsAdmin')}</p>
  </Confirm>
{/if}
