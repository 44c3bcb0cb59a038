<!-- The form for signing in and registering. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { SynodError } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  let registering = $state(false)
  let user = $state(untrack(() => chat.owner))
  let password = $state('')
  let problem = $state('')
  let busy = $state(false)

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    busy = true
    problem = await chat.notices.attempt(() =>
      registering ? register() : chat.client.signIn(user.trim(), password, device()),
    )
    busy = false
  }

  async function register() {
    try {
      await chat.client.register(user.trim(), password, device())
    } catch (error) {
      if (!(error instanceof SynodError) || error.code !== 'not_allowed') throw error
      throw new SynodError({ ...error.problem, code: 'registration_closed' })
    }
  }

  /** Returns this browser's name for the session list. */
  function device(): string {
    const browser = /(Firefox|Edg|OPR|Chrome|Safari)\//.exec(navigator.userAgent)?.[1]
    const system =
      /(Android|iPhone|iPad|Windows|Mac OS X|Linux)/.exec(navigator.userAgent)?.[1] ?? ''
    const name =
      browser?.replace('Edg', 'Edge').replace('OPR', 'Opera') ?? t('signIn.unknownBrowser')
    return system
      ? t('signIn.deviceName', { browser: name, system: system.replace(' OS X', '') })
      : name
  }
</script>

<main>
  <form onsubmit={submit}>
    <img src="/icon.svg" alt="" width="56" height="56" />
    <h1>{registering ? t('signIn.register') : t('signIn.title')}</h1>
    {#if chat.invitation}<p role="status">{t('join.signIn')}</p>{/if}
    {#if chat.accountDeleted}<p role="status">{t('deleteAccount.done')}</p>{/if}
    {#if chat.owner && !registering}
      <p class="soft" role="status">{t('signIn.signedOut', { name: chat.owner })}</p>
    {/if}
    <label>
      {t('signIn.name')}
      <input
        bind:value={user}
        name="username"
        autocomplete="username"
        autocapitalize="none"
        spellcheck="false"
        required
        maxlength={registering ? 64 : 255}
        pattern={registering ? '\\s*[A-Za-z0-9._=+\\/\\-]+\\s*' : undefined}
        title={registering ? t('signIn.nameRule') : undefined}
      />
    </label>
    <label>
      {t('signIn.password')}
      <input
        bind:value={password}
        name="password"
        type="password"
        autocomplete={registering ? 'new-password' : 'current-password'}
        required
        minlength={registering ? 8 : 1}
      />
    </label>
    {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
    <button class="main" disabled={busy}>
      {registering ? t('signIn.submitRegistration') : t('signIn.submit')}
    </button>
    <button
      type="button"
      onclick={() => {
        registering = !registering
        problem = ''
      }}
    >
      {registering ? t('signIn.haveAccount') : t('signIn.register')}
    </button>
  </form>
</main>

<style>
  main {
    display: grid;
    min-height: 100dvh;
    place-items: center;
    padding: 1rem;
  }
  form {
    display: grid;
    gap: 0.9rem;
    width: min(22rem, 100%);
    padding: 2rem;
    border: 1px solid var(--line);
    border-radius: 1.2rem;
    background: var(--panel);
  }
  img {
    justify-self: center;
  }
  h1 {
    font-size: 1.3rem;
    text-align: center;
  }
  label {
    display: grid;
    gap: 0.25rem;
    font-weight: 600;
  }
  input {
    font-weight: 400;
  }
</style>
