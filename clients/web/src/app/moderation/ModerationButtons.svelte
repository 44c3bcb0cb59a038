<!-- The entries of a message's menu that delete it, report it and remove its reactions. `MessageDialogs` shows the dialogs that they open. -->
<script lang="ts">
  import type { Conversation, Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    message,
    closeMenu,
  }: { chat: Chat; conversation: Conversation; message: Message; closeMenu: () => void } = $props()
  const own = $derived(message.sender === chat.me)
  const isAdmin = $derived(conversation.role === 'owner' || conversation.role === 'admin')
  /** The cluster cannot see the reactions in an encrypted conversation. */
  const hasReactions = $derived(
    !conversation.encrypted && message.reactions.some(({ user }) => user !== chat.me),
  )

  function ask(action: 'delete' | 'report' | 'removeReaction') {
    chat.asking = { action, message }
    closeMenu()
  }
</script>

{#if !own}<button onclick={() => ask('report')}>{t('report.open')}</button>{/if}
{#if isAdmin && hasReactions}<button onclick={() => ask('removeReaction')}>
    {t('reactions.open')}
  </button>{/if}
{#if own || isAdmin}
  <button class="bad" onclick={() => ask('delete')}>{t('actions.delete')}</button>
{/if}
