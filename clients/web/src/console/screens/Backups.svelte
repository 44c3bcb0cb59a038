<!-- Every node's backups. A new one is taken by the node that gets the request. -->
<script lang="ts">
  import { attempt } from '../api'
  import type { Model } from '../model.svelte'
  import NodeBackups from '../parts/NodeBackups.svelte'
  import Polled from '../parts/Polled.svelte'
  import { t } from '../text'

  const { model }: { model: Model } = $props()
  let started = $state('')
  let problem = $state('')
  let busy = $state(false)

  async function start() {
    busy = true
    problem = await attempt(async () => {
      const { id, node } = await model.api.call('post', '/v1/cluster/backups')
      started = t('backups.begun', { id, node })
    })
    busy = false
  }
</script>

<div class="toolbar">
  <p class="soft" role="status">{started || t('backups.about')}</p>
  <button class="main" disabled={busy} onclick={start}>{t('backups.start')}</button>
</div>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}
<Polled poll={model.cluster}>
  {#snippet children({ overview })}
    {#key started}
      {#each overview.nodes.map(({ node }) => node) as node (node)}<NodeBackups
          api={model.api}
          {node}
        />{/each}
    {/key}
  {/snippet}
</Polled>
