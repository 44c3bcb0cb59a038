<!-- Offers the recovery key after messages that this browser cannot decrypt, if there is a backup to unlock. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
</script>

{#if chat.backup.status.state === 'locked'}
  <button
    class="small"
    onclick={() => {
      chat.backup.isDialogOpen = true
    }}
  >
    {t('backupPrompt.action.unlock')}
  </button>
{/if}

<style>
  button {
    padding-inline: 0;
    color: var(--accent);
    font-weight: 600;
    text-decoration: underline;
  }
  button:hover {
    background: none;
  }
</style>
