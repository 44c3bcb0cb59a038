<!-- The account's privacy settings. -->
<script lang="ts">
  import type { Settings } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const NAMES = ['hidePresence', 'hideRead'] as const
  const id = $props.id()
  let settings = $state<Settings>()
  let problem = $state('')
  /** Changes are sent one after the other, so that the last click wins. */
  let saving = Promise.resolve()

  async function load() {
    problem = await chat.notices.attempt(async () => {
      settings = await chat.client.account.settings()
    })
  }
  function save(name: keyof Settings, value: boolean) {
    settings![name] = value
    saving = saving.then(async () => {
      problem = await chat.notices.attempt(() =>
        chat.client.account.updateSettings({ [name]: value }),
      )
      settings![name] = problem ? !value : value
    })
  }
  void load()
</script>

{#each NAMES as name (name)}
  <div>
    <label class="choice">
      <input
        type="checkbox"
        bind:checked={() => settings?.[name] ?? false, (value) => save(name, value)}
        disabled={!settings}
        aria-describedby="{id}-{name}"
      />
      {t(`privacy.${name}`)}
    </label>
    <p id="{id}-{name}" class="small soft">{t(`privacy.about.${name}`)}</p>
  </div>
{/each}
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}

<style>
  div p {
    margin-inline-start: 1.7rem;
  }
</style>
