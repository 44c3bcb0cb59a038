<!-- Plots of every node's traffic since the console was opened. -->
<script lang="ts">
  import type { Model } from '../model.svelte'
  import Plot from '../parts/Plot.svelte'
  import Polled from '../parts/Polled.svelte'
  import { formatDuration, t } from '../text'
  import { HISTORY_MS } from '../traffic'

  const { model }: { model: Model } = $props()
</script>

<p class="soft">{t('metrics.about', { history: formatDuration(HISTORY_MS / 1000) })}</p>
<Polled poll={model.cluster}>
  <div class="columns">
    {#each ['sent', 'delivered', 'p50', 'p99', 'connections'] as const as metric (metric)}<Plot
        {model}
        {metric}
      />{/each}
  </div>
</Polled>
