<!-- Changes the account's password. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Section from '../../ui/Section.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const PASSWORD_LENGTH_MIN = 8
  let current = $state('')
  let wanted = $state('')
  let repeated = $state('')
  let busy = $state(false)
  let isChanged = $state(false)
  let problem = $state('')

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    busy = true
    problem =
      wanted !== repeated
        ? t('password.mismatch')
        : await chat.notices.attempt(() => chat.client.account.changePassword(current, wanted), {
            wrong_credentials: t('password.wrong'),
          })
    isChanged = !problem
    if (isChanged) current = wanted = repeated = ''
    busy = false
  }
</script>

<Section title={t('password.title')}>
  <form onsubmit={submit}>
    <!-- Tells a password manager which entry to update. -->
    <input hidden readonly autocomplete="username" value={chat.me} />
    <label class="field">
      {t('password.current')}<input
        type="password"
        bind:value={current}
        autocomplete="current-password"
        required
      />
    </label>
    <label class="field">
      {t('password.new')}
      <input
        type="password"
        bind:value={wanted}
        autocomplete="new-password"
        minlength={PASSWORD_LENGTH_MIN}
        required
      />
    </label>
    <label class="field">
      {t('password.repeat')}<input
        type="password"
        bind:value={repeated}
        autocomplete="new-password"
        required
      />
    </label>
    {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
    <p class="small" class:soft={!isChanged} role="status">
      {isChanged ? t('password.changed') : t('password.about')}
    </p>
    <button class="main" disabled={busy}>{t('password.action')}</button>
  </form>
</Section>

<style>
  form {
    display: grid;
    gap: 0.7rem;
  }
  button {
    justify-self: start;
  }
</style>
