<!-- Tells a user with encrypted conversations what their backup needs. A dismissed prompt returns only for another reason. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const hasEncrypted = $derived(
    chat.current.conversation?.encrypted ||
      chat.inbox.recent.conversations.some((row) => row.encrypted) ||
      // Older conversations that are not loaded may be encrypted too. The only available sign of
      // that is that the user has a key backup.
      (chat.inbox.recent.hasMore && chat.backup.status.state !== 'none'),
  )
  const reason = $derived.by(() => {
    if (!hasEncrypted) return undefined
    const { state, stopped, problem } = chat.backup.status
    if (state === 'none' || state === 'locked') return stopped ?? state
    return chat.backup.isKeyUnsaved
      ? 'unsaved'
      : problem?.code === 'quota_exceeded'
        ? 'full'
        : undefined
  })
  const action = $derived(
    reason === 'none' || reason === 'deleted'
      ? 'create'
      : reason === 'locked' || reason === 'replaced'
        ? 'unlock'
        : 'open',
  )
</script>

{#if reason && reason !== chat.preferences.values.dismissedPrompt}
  <div class="prompt" role="group" aria-label={t('backup.title')}>
    <p>{t(`backupPrompt.${reason}`)}</p>
    <div>
      <button
        class="main"
        onclick={() => {
          chat.backup.isDialogOpen = true
        }}
      >
        {t(`backupPrompt.action.${action}`)}
      </button>
      <button onclick={() => chat.preferences.set({ dismissedPrompt: reason })}>
        {t('backupPrompt.dismiss')}
      </button>
    </div>
  </div>
{/if}

<style>
  .prompt {
    display: grid;
    gap: 0.5rem;
    margin: 0.5rem 0.8rem 0.8rem;
    padding: 0.7rem 0.8rem;
    border-radius: 0.6rem;
    background: var(--paper);
    font-size: 0.9rem;
  }
  .prompt div {
    display: flex;
    flex-wrap: wrap;
    gap: 0.3rem;
  }
</style>
