<!-- Asks before signing out, and warns if that would erase encrypted messages that no backup has. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { t } from '../i18n'

  /**
   * The timeout for checking whether signing out would lose history. If the check times out, for
   * example because there is no connection, the dialog assumes that history would be lost.
   */
  const CHECK_TIMEOUT_MS = 12_000

  const { chat, close }: { chat: Chat; close: () => void } = $props()
  const { backup } = $derived(chat)
  let wouldLose = $state<boolean | undefined>()
  const risk = $derived(
    backup.isKeyUnsaved ? 'unsaved' : wouldLose ? backup.status.state : undefined,
  )
  const remedy = $derived(risk === 'none' ? 'create' : risk === 'locked' ? 'unlock' : 'open')

  // Checks whether signing out would lose history. The check runs again when the user closes the
  // key backup's dialog.
  $effect(() => {
    if (backup.isDialogOpen) return undefined
    let isCurrent = true
    const finish = (result: boolean) => {
      clearTimeout(timer)
      if (isCurrent) wouldLose = result
    }
    const timer = setTimeout(finish, CHECK_TIMEOUT_MS, true)
    wouldLose = undefined
    chat.client.keyBackup.wouldLoseHistory().then(finish, () => finish(true))
    return () => {
      isCurrent = false
    }
  })
</script>

<Confirm
  title={t('signOut.question')}
  action={risk ? t('signOut.anyway') : t('signOut.confirm')}
  disabled={wouldLose === undefined}
  confirm={() => chat.notices.attempt(() => chat.client.signOut())}
  {close}
>
  <p>{t('signOut.consequences', { waiting: chat.inbox.waiting.length })}</p>
  {#if wouldLose === undefined}
    <p class="soft" role="status">{t('signOut.checking')}</p>
  {:else if risk}
    <div class="warning">
      <p role="alert">
        <strong class="problem">{t('signOut.loss')}</strong>
        {t(`signOut.risk.${risk}`)}
      </p>
      <button
        type="button"
        class="main"
        onclick={() => {
          backup.isDialogOpen = true
        }}
      >
        {t(`backupPrompt.action.${remedy}`)}
      </button>
    </div>
  {:else if backup.status.state === 'active'}
    <p role="status">{t('signOut.backedUp')}</p>
  {/if}
</Confirm>

<style>
  .warning {
    display: grid;
    justify-items: start;
    gap: 0.6rem;
    padding: 0.8rem 0.9rem;
    border-radius: var(--round);
    background: var(--raised);
  }
</style>
