<!-- The account's privacy settings. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  let hidden = $state(false)
  let ready = $state(false)
  let problem = $state('')

  async function load() {
    problem = await chat.attempt(async () => {
      hidden = (await chat.client.getSettings()).hidePresence
      ready = true
    })
  }
  async function hide(value: boolean) {
    hidden = value
    ready = false
    problem = await chat.attempt(() => chat.client.updateSettings({ hidePresence: value }))
    if (problem) hidden = !value
    ready = true
  }
  void load()
</script>

<label><input type="checkbox" bind:checked={() => hidden, hide} disabled={!ready} /> {t('privacy.hidePresence')}</label>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}

<style>
  label { display: flex; align-items: center; gap: 0.6rem; }
</style>
