<!-- Root component: the sign-in form, or the console. The token lasts as long as the tab. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { Api } from './api'
  import Shell from './Shell.svelte'
  import SignIn from './SignIn.svelte'

  const STORAGE_KEY = 'synod operator token'

  const { demoToken }: { demoToken: string | undefined } = $props()
  let token = $state(untrack(() => demoToken) ?? sessionStorage.getItem(STORAGE_KEY) ?? '')
  let wasRejected = $state(false)

  $effect(() =>
    token ? sessionStorage.setItem(STORAGE_KEY, token) : sessionStorage.removeItem(STORAGE_KEY),
  )

  function signOut(isRejected: boolean) {
    token = ''
    wasRejected = isRejected
  }
</script>

{#if token}
  <Shell api={new Api(token, () => signOut(true))} signOut={() => signOut(false)} />
{:else}
  <SignIn {wasRejected} signIn={(accepted) => (token = accepted)} />
{/if}
