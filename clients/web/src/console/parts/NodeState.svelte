<!-- A node's state in one word. -->
<script lang="ts">
  import type { Schemas } from '../api'
  import { reportOf, type ClusterView } from '../health'
  import { t } from '../text'
  import Badge from './Badge.svelte'

  const { view, node }: { view: ClusterView; node: Schemas['ClusterNode'] } = $props()
  const isReady = $derived(reportOf(view, node.node)?.notReady.length === 0)
</script>

{#if node.state !== 'ready'}
  <Badge tone={node.alive ? 'notice' : 'down'}>{t(`nodeState.${node.state}`)}</Badge>
{:else if !node.alive}
  <Badge tone="down">{t('nodeState.unreachable')}</Badge>
{:else}
  <Badge tone={isReady ? 'good' : 'degraded'}>
    {t(isReady ? 'nodeState.ready' : 'nodes.notReady')}
  </Badge>
{/if}
