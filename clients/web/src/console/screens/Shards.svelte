<!-- The map of the Raft groups, and a table with each group's details and its diagnosis. -->
<script lang="ts">
  import { hasQuorum, leaderOf } from '../health'
  import type { Model } from '../model.svelte'
  import Badge from '../parts/Badge.svelte'
  import Diagnosis from '../parts/Diagnosis.svelte'
  import Polled from '../parts/Polled.svelte'
  import ShardMap from '../parts/ShardMap.svelte'
  import Table from '../parts/Table.svelte'
  import { formatList, formatNumber, formatSize, groupName, nodeName, t } from '../text'

  const { model }: { model: Model } = $props()
  const columns = [
    t('map.group'),
    t('role.leader'),
    t('shards.voters'),
    t('shards.term'),
    t('shards.lag'),
    t('shards.size'),
    t('shards.slots'),
  ]
  let diagnosed = $state<number>()
</script>

<Polled poll={model.cluster}>
  {#snippet children(view)}
    <ShardMap {view} />
    <div class="card">
      <Table {columns} rows={view.shards} key={({ group }) => group} hasActions>
        {#snippet row(shard)}
          {@const leader = leaderOf(view, shard)}
          <td><strong>{groupName(shard.group)}</strong></td>
          <td>
            {#if leader !== undefined}
              {nodeName(leader)}
            {:else}
              <Badge tone="down">
                {t(hasQuorum(view, shard) ? 'shards.noLeader' : 'shards.noQuorum')}
              </Badge>
            {/if}
          </td>
          <td>
            {formatList(shard.voters)}
            {#if shard.moving}<Badge tone="notice">
                {t('shards.moving', { nodes: formatList(shard.moving) })}
              </Badge>{/if}
            {#if shard.splitting}<Badge tone="notice">
                {t('shards.splitting', { group: shard.splitting.to })}
              </Badge>{/if}
            {#if shard.frozen}<Badge tone="notice">{t('shards.frozen')}</Badge>{/if}
          </td>
          <td>{formatNumber(shard.term)}</td>
          <td>
            {shard.lag?.length
              ? t('shards.entries', { count: Math.max(...shard.lag.map(({ entries }) => entries)) })
              : '–'}
          </td>
          <td>{shard.sizeBytes == null ? '–' : formatSize(shard.sizeBytes)}</td>
          <td>{shard.slots ? `${shard.slots[0]}–${shard.slots[1]! - 1}` : '–'}</td>
          <td>
            <div class="actions">
              <button onclick={() => (diagnosed = shard.group)}>{t('shards.diagnose')}</button>
            </div>
          </td>
        {/snippet}
      </Table>
    </div>
  {/snippet}
</Polled>
{#if diagnosed !== undefined}<Diagnosis
    api={model.api}
    group={diagnosed}
    close={() => (diagnosed = undefined)}
  />{/if}
