<!-- The entries of a message's menu that delete and report it. `MessageDialogs` shows the dialogs that they open. -->
<script lang="ts">
  import type { Conversation, Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat, conversation, message, closeMenu }: { chat: Chat; conversation: Conversation; message: Message; closeMenu: () => void } = $props()
  const own = $derived(message.sender === chat.me)

  function ask(action: 'delete' | 'report') {
    chat.asking = { action, message }
    closeMenu()
  }
</script>

{#if !own}<button onclick={() => ask('report')}>{t('report.open')}</button>{/if}
{#if own || conversation.role === 'owner' || conversation.role === 'admin'}
  <button class="bad" onclick={() => ask('delete')}>{t('actions.delete')}</button>
{/if}
