<!-- The cluster's own diagnosis of one Raft group, as `synod shard explain` prints it. -->
<script lang="ts">
  import Sheet from '../../ui/Sheet.svelte'
  import type { Api } from '../api'
  import { Poll } from '../poll.svelte'
  import { groupName, t } from '../text'
  import Badge from './Badge.svelte'
  import Polled from './Polled.svelte'

  const { api, group, close }: { api: Api; group: number; close: () => void } = $props()
  const poll = new Poll(
    () => api.call('get', '/v1/cluster/shards/{group}/explanation', { path: { group } }),
    2_000,
  )
</script>

<Sheet title={groupName(group)} {close}>
  <div>
    <Polled {poll}>
      {#snippet children({ health, verdict, evidence, next, answeredBy })}
        <p><Badge tone={health}>{t(`health.${health}`)}</Badge> <code>{verdict}</code></p>
        <ul>
          {#each evidence as sentence, index (index)}<li>{sentence}</li>{/each}
        </ul>
        {#if next}<p><strong>{t('shards.next')}</strong> {next}</p>{/if}
        <p class="soft small">{t('shards.diagnosedBy', { node: answeredBy })}</p>
      {/snippet}
    </Polled>
  </div>
</Sheet>

<style>
  div {
    display: grid;
    gap: 0.7rem;
    overflow-wrap: anywhere;
  }
  ul {
    padding-inline-start: 1.2rem;
    list-style: disc;
  }
</style>
