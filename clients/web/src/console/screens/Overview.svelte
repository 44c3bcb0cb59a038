<!-- The cluster at a glance: its health with the reasons, key metrics, the shard map and the traffic. -->
<script lang="ts">
  import { leaderOf } from '../health'
  import type { Model } from '../model.svelte'
  import Badge from '../parts/Badge.svelte'
  import Plot from '../parts/Plot.svelte'
  import Polled from '../parts/Polled.svelte'
  import ShardMap from '../parts/ShardMap.svelte'
  import { formatClockTime, formatNumber, formatSize, t } from '../text'

  const { model }: { model: Model } = $props()
  const sum = (values: (number | null | undefined)[]) =>
    values.reduce<number>((total, value) => total + (value ?? 0), 0)
  const traffic = $derived([...(model.points.at(-1)?.byNode.values() ?? [])])
</script>

{#snippet figure(label: string, value: string, isBad = false)}
  <div class="card">
    <dt class="soft small">{label}</dt>
    <dd class:problem={isBad}>{value}</dd>
  </div>
{/snippet}

{#snippet share(label: string, part: number, all: number)}{@render figure(
    label,
    t('overview.share', { part, all }),
    part < all,
  )}{/snippet}

<Polled poll={model.cluster}>
  {#snippet children(view)}
    {@const { nodes, answeredBy } = view.overview}
    <!-- Side by side, so that the map stays in place while a few findings come and go. -->
    <div class="columns">
      <section class="card health {model.health}" aria-label={t('overview.health')}>
        <h2>{t(`summary.${model.health}`, { node: answeredBy })}</h2>
        {#if model.findings.length > 0}
          <ul>
            {#each model.findings as { severity, text }, index (index)}
              <li class="foreign">
                <Badge tone={severity}>{t(`severity.${severity}`)}</Badge>
                {text}
              </li>
            {/each}
          </ul>
        {:else if model.health === 'good'}
          <p class="soft">{t('overview.noFindings')}</p>
        {/if}
      </section>
      <dl class="metrics">
        {@render share(
          t('overview.nodes'),
          nodes.filter(({ alive }) => alive).length,
          nodes.length,
        )}
        {@render share(
          t('overview.led'),
          view.shards.filter((shard) => leaderOf(view, shard) !== undefined).length,
          view.shards.length,
        )}
        {@render figure(t('overview.sent'), formatNumber(sum(traffic.map(({ sent }) => sent))))}
        {@render figure(
          t('overview.delivered'),
          formatNumber(sum(traffic.map(({ delivered }) => delivered))),
        )}
        {@render figure(
          t('nodes.connections'),
          formatNumber(sum(traffic.map(({ connections }) => connections))),
        )}
        {@render figure(
          t('overview.size'),
          formatSize(sum(view.shards.map(({ sizeBytes }) => sizeBytes))),
        )}
      </dl>
    </div>
    <ShardMap {view} />
    <div class="columns"><Plot {model} metric="sent" /><Plot {model} metric="p99" /></div>
    <section class="card" aria-label={t('overview.changes')}>
      <h2>{t('overview.changes')}</h2>
      <ul>
        {#each model.changes as change (change)}
          <li class="change">
            <span class="soft nowrap">{formatClockTime(change.atMs)}</span>{change.text}
          </li>
        {:else}
          <li class="soft">{t('overview.noChanges')}</li>
        {/each}
      </ul>
    </section>
  {/snippet}
</Polled>

<style>
  .health {
    border-inline-start: 0.3rem solid var(--soft);
  }
  .good {
    border-inline-start-color: var(--good);
  }
  .degraded {
    border-inline-start-color: var(--warning);
  }
  .down {
    border-inline-start-color: var(--bad);
  }
  ul {
    display: grid;
    gap: 0.35rem;
  }
  .change {
    display: flex;
    align-items: baseline;
    gap: 0.7rem;
  }
  .metrics {
    display: grid;
    grid-template-columns: repeat(3, 1fr);
    align-self: start;
    gap: 0.6rem;
    margin: 0;
  }
  .metrics .card {
    align-content: space-between;
    gap: 0.1rem;
    padding: 0.7rem 0.9rem;
  }
  dd {
    margin: 0;
    font-size: 1.25rem;
    font-weight: 600;
    font-variant-numeric: tabular-nums;
    white-space: nowrap;
  }
  @media (max-width: 32rem) {
    .metrics {
      grid-template-columns: repeat(2, 1fr);
    }
  }
</style>
