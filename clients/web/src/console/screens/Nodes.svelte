<!-- The nodes with their state and load. An operator can drain one, and undo that. -->
<script lang="ts">
  import { countLed, reportOf } from '../health'
  import type { Model } from '../model.svelte'
  import NodeState from '../parts/NodeState.svelte'
  import Polled from '../parts/Polled.svelte'
  import Table from '../parts/Table.svelte'
  import { formatDuration, formatNumber, formatSize, nodeName, t } from '../text'

  const { model }: { model: Model } = $props()
  const columns = [
    t('nodes.node'),
    t('column.state'),
    t('nodes.version'),
    t('nodes.shards'),
    t('nodes.leads'),
    t('nodes.connections'),
    t('nodes.disk'),
  ]

  const replaceCommand = (node: number) => `synod node replace ${node}`
  const setState = (node: number, body: { state: 'draining' | 'ready'; from?: 'draining' }) =>
    model.api.call('post', '/v1/cluster/nodes/{node}/state', { path: { node }, body })
  const drain = (node: number) =>
    model.ask('drain', { node }, () => setState(node, { state: 'draining' }), model.cluster)
  const undrain = (node: number) =>
    model.ask(
      'undrain',
      { node },
      () => setState(node, { state: 'ready', from: 'draining' }),
      model.cluster,
    )
</script>

<Polled poll={model.cluster}>
  {#snippet children(view)}
    <div class="card">
      <Table {columns} rows={view.overview.nodes} key={({ node }) => node} hasActions>
        {#snippet row(node)}
          {@const report = reportOf(view, node.node)}
          <td class="name">
            <strong>{nodeName(node.node)}</strong>
            <p class="soft"><code>{node.client}</code></p>
            {#if node.zone}<p class="soft small foreign">
                {t('nodes.zone', { zone: node.zone })}
              </p>{/if}
          </td>
          <td>
            <NodeState {view} {node} />
            {#if node.state === 'ready' && report?.notReady.length}<p class="soft small">
                {report.notReady[0]}
              </p>{/if}
            {#if node.silentSeconds}
              <p class="soft small">
                {t('nodes.silent', { time: formatDuration(node.silentSeconds) })}
                <code>{replaceCommand(node.node)}</code>
              </p>
            {/if}
          </td>
          <td>
            {#if report}{report.version}
              <p class="soft small">
                {t('nodes.uptime', { time: formatDuration(report.uptimeSeconds) })}
              </p>{:else}–{/if}
          </td>
          <td>{formatNumber(node.votes.length)}</td>
          <td>{formatNumber(countLed(view, node.node))}</td>
          <td>{report ? formatNumber(report.connections) : '–'}</td>
          <td class:problem={report?.disk.low || report?.disk.slow}>
            {#if report}{t(
                report.disk.low
                  ? 'nodes.diskLow'
                  : report.disk.stalled
                    ? 'nodes.diskStalled'
                    : report.disk.slow
                      ? 'nodes.diskSlow'
                      : 'nodes.diskGood',
              )}{:else}–{/if}
            {#if report?.disk.freeBytes != null}<p class="soft small">
                {t('nodes.free', { size: formatSize(report.disk.freeBytes) })}
              </p>{/if}
          </td>
          <td>
            <div class="actions">
              {#if node.state === 'ready'}<button class="bad" onclick={() => drain(node.node)}>
                  {t('ask.drain.action')}
                </button>{/if}
              {#if node.state === 'draining'}<button onclick={() => undrain(node.node)}>
                  {t('ask.undrain.action')}
                </button>{/if}
            </div>
          </td>
        {/snippet}
      </Table>
    </div>
  {/snippet}
</Polled>

<style>
  .name {
    min-width: 9rem;
  }
</style>
