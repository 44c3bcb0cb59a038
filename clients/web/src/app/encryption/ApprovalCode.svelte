<!-- Shows the ways to approve this browser, and waits for that while it is on the screen. -->
<script lang="ts">
  import type { IdentityStatus } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import ResetIdentity from './ResetIdentity.svelte'
  import { t } from '../i18n'

  const { chat, status }: { chat: Chat; status: IdentityStatus } = $props()
  let problem = $state('')

  $effect(() => {
    const waiting = new AbortController()
    void chat.notices
      .attempt(() => chat.client.identity.approved(waiting.signal))
      .then((text) => {
        problem = text
      })
    return () => waiting.abort()
  })
</script>

<p class="state" class:problem={status.state === 'superseded'} role="status">
  {status.state === 'superseded' ? t('approval.superseded') : t('approval.unapproved')}
</p>
<p>{t('approval.howTo')}</p>
<div class="code" role="group" dir="ltr" aria-label={t('approval.code')}>{status.approvalCode}</div>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}
<div class="buttons">
  {#if chat.backup.status.state === 'locked'}
    <button
      class="outlined"
      onclick={() => {
        chat.backup.isDialogOpen = true
      }}
    >
      {t('approval.useRecoveryKey')}
    </button>
  {/if}
  <ResetIdentity {chat} />
</div>

<style>
  .state {
    font-weight: 600;
  }
  .code {
    padding: 0.6rem;
    border-radius: var(--round);
    background: var(--raised);
    font:
      1rem/1.8 ui-monospace,
      'Cascadia Mono',
      Menlo,
      monospace;
    text-align: center;
  }
  .buttons {
    display: flex;
    flex-wrap: wrap;
    gap: 0.5rem;
  }
</style>
