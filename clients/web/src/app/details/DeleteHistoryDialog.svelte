<!-- Asks before a conversation is deleted for this user. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import Confirm from '../../ui/Confirm.svelte'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    close,
  }: { chat: Chat; conversation: Conversation; close: () => void } = $props()

  function confirm() {
    const { id, peer } = conversation
    chat.notices.watch(chat.client.inbox.deleteHistory(peer))
    if (chat.current.conversation?.id === id) chat.show(undefined)
  }
</script>

<Confirm
  title={t('history.ask', { title: chat.titles.of(conversation) })}
  action={t('deletion.action')}
  {confirm}
  {close}
>
  <p>{t('history.effect', { kind: conversation.kind })}</p>
</Confirm>
