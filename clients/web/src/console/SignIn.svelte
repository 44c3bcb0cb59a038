<!-- Asks for an operator's token, and checks it with a request that needs no quorum. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { Api, ApiError, errorText } from './api'
  import { t } from './text'

  const TOKEN_FILE = '~/.config/synod/contexts/NAME.operator'
  const INVITE_COMMAND = 'synod operator invite'

  const { wasRejected, signIn }: { wasRejected: boolean; signIn: (token: string) => void } =
    $props()
  let input = $state('')
  let problem = $state(untrack(() => wasRejected) ? t('signIn.revoked') : '')
  let busy = $state(false)

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    const token = input.trim()
    busy = true
    try {
      // The token is sent in an HTTP header, so reject it unless it consists of printable ASCII
      // characters.
      if (!/^[!-~]+$/.test(token)) throw new ApiError(401, '')
      await new Api(token).call('get', '/v1/cluster')
      signIn(token)
    } catch (error) {
      problem =
        error instanceof ApiError && error.status === 401 ? t('signIn.wrong') : errorText(error)
    }
    busy = false
  }
</script>

<svelte:head><title>{t('console.title')}</title></svelte:head>

<main>
  <form class="card" onsubmit={submit}>
    <img src="/icon.svg" alt="" width="56" height="56" />
    <h1>{t('console.title')}</h1>
    <label class="field">
      {t('signIn.token')}<input bind:value={input} type="password" autocomplete="off" required />
    </label>
    {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
    <button class="main" disabled={busy}>{t('signIn.submit')}</button>
    <p class="soft small">{t('signIn.where')} <code>{TOKEN_FILE}</code></p>
    <p class="soft small">{t('signIn.invite')} <code>{INVITE_COMMAND}</code></p>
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
    gap: 0.9rem;
    width: min(26rem, 100%);
    padding: 2rem;
  }
  img {
    justify-self: center;
  }
  h1 {
    font-size: 1.3rem;
    text-align: center;
  }
  code {
    display: block;
    margin-top: 0.2rem;
    color: var(--ink);
  }
</style>
