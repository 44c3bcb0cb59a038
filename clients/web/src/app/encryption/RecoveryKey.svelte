<!-- Shows a new recovery key until the user confirms saving it. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const { recoveryKey } = $derived(chat.backup)
  let isSaved = $state(false)
  let outcome = $state('')

  async function copy() {
    const problem = await chat.notices.attempt(() => navigator.clipboard.writeText(recoveryKey))
    outcome = problem ? t('recoveryKey.notCopied') : t('recoveryKey.copied')
  }

  const file = $derived(
    t('recoveryKey.file', { user: chat.me, site: location.host, key: recoveryKey }),
  )
  let url = $state('')
  $effect(() => {
    const created = (url = URL.createObjectURL(new Blob([file], { type: 'text/plain' })))
    return () => URL.revokeObjectURL(created)
  })
  const download = () =>
    Object.assign(document.createElement('a'), {
      href: url,
      download: 'synod-recovery-key.txt',
    }).click()
</script>

<p>{t('recoveryKey.about')}</p>
<div
  class="key"
  role="group"
  dir="ltr"
  translate="no"
  tabindex="-1"
  aria-label={t('recoveryKey.label')}
  {@attach (key) => key.focus()}
>
  {recoveryKey}
</div>
<div class="buttons">
  <button class="outlined" onclick={copy}>{t('recoveryKey.copy')}</button>
  <button class="outlined" onclick={download}>{t('recoveryKey.download')}</button>
  <span class="small soft" role="status">{outcome}</span>
</div>
<label><input type="checkbox" bind:checked={isSaved} /> {t('recoveryKey.saved')}</label>
<button class="main" disabled={!isSaved} onclick={() => chat.backup.confirmSaved()}>
  {t('recoveryKey.done')}
</button>

<style>
  /* Two lines of four groups. */
  .key {
    padding: 0.7rem calc(50% - 10.5ch);
    border-radius: var(--round);
    outline: none;
    background: var(--raised);
    font:
      1.2rem/1.7 ui-monospace,
      'Cascadia Mono',
      Menlo,
      monospace;
    word-break: break-word;
    user-select: all;
  }
  .buttons,
  label {
    display: flex;
    align-items: center;
    gap: 0.6rem;
  }
  .buttons {
    flex-wrap: wrap;
  }
</style>
