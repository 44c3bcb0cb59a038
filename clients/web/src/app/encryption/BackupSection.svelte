<!-- Sets up, unlocks, replaces and deletes the key backup, and shows its progress. -->
<script lang="ts">
  import { SynodError } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import RecoveryKey from './RecoveryKey.svelte'
  import { formatProblem } from '../format'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const { backup } = $derived(chat)
  const { status } = $derived(backup)
  const isRestoring = $derived(status.restoreProgress !== undefined)
  let entered = $state('')
  let busy = $state(false)
  let problem = $state('')
  let asking = $state<'replace' | 'delete' | undefined>()
  const close = () => {
    asking = undefined
  }

  async function run(call: () => Promise<unknown>) {
    if (busy) return
    busy = true
    problem = ''
    problem = await chat.notices.attempt(call)
    busy = false
  }
  async function unlock(event: SubmitEvent) {
    event.preventDefault()
    let isMalformed = false
    await run(() =>
      backup.unlock(entered).catch((error: unknown) => {
        isMalformed = error instanceof SynodError && error.code === 'invalid_request'
        throw error
      }),
    )
    if (isMalformed) problem = t('backup.malformedKey')
    if (!problem) entered = ''
  }
  async function refresh() {
    const failure = await chat.notices.attempt(() => chat.client.keyBackup.refresh())
    if (status.state === 'unknown') problem = failure
  }
  void refresh()
</script>

<div class="backup">
  {#if status.state === 'active' && backup.recoveryKey}
    <RecoveryKey {chat} />
  {:else}
    {#if status.stopped}<p class="problem">{t(`backup.stopped.${status.stopped}`)}</p>{/if}
    {#if status.state === 'unknown'}
      {#if !problem}<p class="soft">{t('backup.checking')}</p>{/if}
    {:else if status.state === 'none'}
      <p>{t('backup.aboutNone')}</p>
      <button class="main" disabled={busy} onclick={() => run(() => backup.create('create'))}>
        {t('backup.create')}
      </button>
    {:else if status.state === 'locked'}
      <p>{t('backup.aboutLocked')}</p>
      <form onsubmit={unlock}>
        <label for="recovery-key">{t('recoveryKey.label')}</label>
        <input
          id="recovery-key"
          bind:value={entered}
          dir="ltr"
          autocomplete="off"
          autocapitalize="characters"
          spellcheck="false"
          required
        />
        <button class="main" disabled={busy}>{t('backup.unlock')}</button>
      </form>
    {:else}
      <p>{t('backup.aboutActive')}</p>
      {#if backup.isKeyUnsaved}<p class="problem">{t('backup.keyUnsaved')}</p>{/if}
      <div class="status" role="status">
        {#if isRestoring}
          <p>{t('backup.restoring')}</p>
          <progress value={status.restoreProgress} aria-label={t('backup.restoring')}></progress>
        {:else}
          <p>{status.uploaded ? t('backup.uploaded') : t('backup.uploading')}</p>
          {#if status.restored > 0}<p class="small soft">
              {t('backup.restored', { count: status.restored })}
            </p>{/if}
        {/if}
        {#if status.damaged > 0}<p class="small problem">
            {t('backup.damaged', { count: status.damaged })}
          </p>{/if}
        {#if status.problem}<p class="small problem">
            {t('backup.retrying', { reason: formatProblem(status.problem) })}
          </p>{/if}
      </div>
    {/if}
    {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
    {#if status.state === 'locked' || status.state === 'active'}
      <div class="buttons">
        <button
          class="outlined"
          disabled={isRestoring}
          onclick={() => {
            asking = 'replace'
          }}
        >
          {status.state === 'locked' ? t('backup.lostKey') : t('backup.replace')}
        </button>
        <button
          class="bad"
          onclick={() => {
            asking = 'delete'
          }}
        >
          {t('backup.delete')}
        </button>
      </div>
    {/if}
  {/if}
</div>
{#if asking === 'replace'}
  <Confirm
    title={t('backup.replaceTitle')}
    action={t('backup.replaceAction')}
    confirm={() => chat.notices.attempt(() => backup.create('replace'))}
    {close}
  >
    <p>{status.state === 'locked' ? t('backup.replaceLocked') : t('backup.replaceActive')}</p>
  </Confirm>
{:else if asking === 'delete'}
  <Confirm
    title={t('backup.deleteTitle')}
    action={t('backup.deleteAction')}
    confirm={() => chat.notices.attempt(chat.client.keyBackup.delete)}
    {close}
  >
    <p>{t('backup.deleteConsequences')}</p>
  </Confirm>
{/if}

<style>
  .backup,
  form,
  .status {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.8rem;
  }
  .backup > :global(button),
  form button {
    justify-self: start;
  }
  form,
  .status {
    gap: 0.4rem;
  }
  input {
    font-family: ui-monospace, 'Cascadia Mono', Menlo, monospace;
  }
  .status {
    padding: 0.7rem 0.9rem;
    border-radius: var(--round);
    background: var(--raised);
  }
  progress {
    width: 100%;
  }
  .buttons {
    display: flex;
    flex-wrap: wrap;
    gap: 0.5rem;
    padding-top: 0.8rem;
    border-top: 1px solid var(--line);
  }
</style>
