<!-- The frame of the console: navigation, the cluster's health, and the screen that the URL fragment names. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Api } from './api'
  import { Model } from './model.svelte'
  import Badge from './parts/Badge.svelte'
  import Question from './parts/Question.svelte'
  import ApiKeys from './screens/ApiKeys.svelte'
  import Audit from './screens/Audit.svelte'
  import Backups from './screens/Backups.svelte'
  import Groups from './screens/Groups.svelte'
  import Metrics from './screens/Metrics.svelte'
  import Nodes from './screens/Nodes.svelte'
  import Overview from './screens/Overview.svelte'
  import Reports from './screens/Reports.svelte'
  import Settings from './screens/Settings.svelte'
  import Shards from './screens/Shards.svelte'
  import Users from './screens/Users.svelte'
  import Webhooks from './screens/Webhooks.svelte'
  import { t } from './text'

  const CLUSTER = {
    overview: Overview,
    nodes: Nodes,
    shards: Shards,
    metrics: Metrics,
    backups: Backups,
    settings: Settings,
    audit: Audit,
  }
  const APPLICATION = {
    users: Users,
    groups: Groups,
    reports: Reports,
    keys: ApiKeys,
    webhooks: Webhooks,
  }
  const SCREENS = { ...CLUSTER, ...APPLICATION }
  type Name = keyof typeof SCREENS

  const { api, signOut }: { api: Api; signOut: () => void } = $props()
  const model = new Model(untrack(() => api))
  const overview = $derived(model.cluster.value?.overview)
  let hash = $state(location.hash.slice(1))
  const name = $derived(Object.hasOwn(SCREENS, hash) ? (hash as Name) : 'overview')
  const Screen = $derived(SCREENS[name])
</script>

<svelte:window onhashchange={() => (hash = location.hash.slice(1))} />
<svelte:head><title>{t(`screen.${name}`)} · {t('console.title')}</title></svelte:head>

{#snippet links(heading: string, screens: object)}
  <p class="heading soft">{heading}</p>
  {#each Object.keys(screens) as Name[] as screen (screen)}
    <a
      href="#{screen}"
      aria-current={screen === name ? 'page' : undefined}
      {@attach (link) => {
        if (screen === name) link.scrollIntoView({ block: 'nearest', inline: 'center' })
      }}
    >
      {t(`screen.${screen}`)}
    </a>
  {/each}
{/snippet}

<div class="shell">
  <header>
    <img src="/icon.svg" alt="" width="30" height="30" />
    <div class="name">
      <p class="cut"><strong>{t('console.title')}</strong></p>
      {#if overview}<p class="soft small cut">
          {t('console.source', { cluster: overview.cluster, node: overview.answeredBy })}
        </p>{/if}
    </div>
    <span role="status"><Badge tone={model.health}>{t(`health.${model.health}`)}</Badge></span>
    <button onclick={signOut}>{t('console.signOut')}</button>
  </header>
  <nav>
    {@render links(t('console.cluster'), CLUSTER)}
    {@render links(t('console.application'), APPLICATION)}
  </nav>
  <main>
    <h1>{t(`screen.${name}`)}</h1>
    {#key name}
      <svelte:boundary onerror={(error) => console.error('synod: cannot show the screen', error)}>
        <Screen {model} />
        {#snippet failed()}<p class="problem" role="alert">{t('error.screen')}</p>{/snippet}
      </svelte:boundary>
    {/key}
    <Question {model} />
  </main>
</div>

<style>
  .shell {
    display: grid;
    grid-template: auto 1fr / 12.5rem minmax(0, 1fr);
    min-height: 100dvh;
  }
  header {
    grid-column: 1 / -1;
    display: flex;
    align-items: center;
    gap: 0.7rem;
    min-height: 3.6rem;
    padding: 0.4rem 1rem;
    border-bottom: 1px solid var(--line);
    background: var(--panel);
  }
  header button {
    white-space: nowrap;
  }
  .name {
    flex: 1;
    min-width: 0;
    line-height: 1.25;
  }
  nav {
    display: flex;
    flex-direction: column;
    gap: 0.1rem;
    padding: 0.2rem 0.6rem;
    border-inline-end: 1px solid var(--line);
    background: var(--panel);
  }
  .heading {
    padding: 1rem 0.7rem 0.3rem;
    font-size: 0.75rem;
    font-weight: 600;
    letter-spacing: 0.05em;
    text-transform: uppercase;
  }
  a {
    padding: 0.45rem 0.7rem;
    border-radius: 0.5rem;
    color: inherit;
    text-decoration: none;
    white-space: nowrap;
  }
  a:hover {
    background: var(--raised);
  }
  a[aria-current] {
    background: var(--own);
    font-weight: 600;
  }
  main {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    align-content: start;
    gap: 1rem;
    max-width: 82rem;
    padding: 1.3rem 1.6rem 2rem;
  }
  h1 {
    font-size: 1.4rem;
  }
  @media (max-width: 52rem) {
    .shell {
      grid-template: auto auto 1fr / minmax(0, 1fr);
    }
    header {
      gap: 0.5rem;
      padding-inline: 0.8rem 0.3rem;
      border: 0;
    }
    nav {
      flex-direction: row;
      overflow-x: auto;
      padding: 0.3rem 0.6rem 0.5rem;
      border-inline-end: 0;
      border-bottom: 1px solid var(--line);
    }
    .heading {
      display: none;
    }
    main {
      padding: 1rem 0.8rem;
    }
  }
</style>
