<!-- The backup schedule and the backups of one node, newest first. -->
<script lang="ts">
  import type { Api } from '../api'
  import { Poll } from '../poll.svelte'
  import { formatDuration, formatNumber, formatSize, formatTime, nodeName, t } from '../text'
  import Badge from './Badge.svelte'
  import Polled from './Polled.svelte'
  import Table from './Table.svelte'

  const { api, node }: { api: Api; node: number } = $props()
  const poll = new Poll(() =>
    api.call('get', '/v1/cluster/nodes/{node}/backups', { path: { node } }),
  )
  const columns = [
    t('backups.started'),
    t('backups.size'),
    t('backups.rows'),
    t('backups.took'),
    t('column.state'),
  ]
</script>

<section class="card" aria-label={nodeName(node)}>
  <h2>{nodeName(node)}</h2>
  <Polled {poll}>
    {#snippet children({
      directory,
      everySeconds,
      keep,
      nextAt,
      restoreWindows = [],
      running,
      failed,
      backups,
    })}
      <dl class="facts">
        <dt>{t('backups.directory')}</dt>
        <dd><code>{directory}</code></dd>
        <dt>{t('backups.schedule')}</dt>
        <dd>
          {everySeconds > 0
            ? t('backups.every', { interval: formatDuration(everySeconds), keep })
            : t('backups.unscheduled')}
        </dd>
        {#if nextAt}<dt>{t('backups.next')}</dt>
          <dd>{formatTime(nextAt)}</dd>{/if}
        {#each restoreWindows as { from, until }, index (index)}
          <dt>{t('backups.window')}</dt>
          <dd>{formatTime(from)} – {formatTime(until)}</dd>
        {/each}
      </dl>
      {#if running}<p>
          <Badge tone="notice">
            {t('backups.running', { since: formatTime(running.startedAtMs) })}
          </Badge>
        </p>{/if}
      {#if failed}<p class="problem foreign">
          {t('backups.failed', { id: failed.id, reason: failed.reason })}
        </p>{/if}
      <Table {columns} rows={backups.toReversed()} key={({ id }) => id} empty={t('backups.none')}>
        {#snippet row(backup)}
          {#if 'error' in backup}
            <td><code>{backup.id}</code></td><td>–</td><td>–</td><td>–</td><td
              class="problem foreign"
            >
              {backup.error}
            </td>
          {:else}
            {@const count = backup.assetsMissing}
            <td>
              {formatTime(backup.startedAt)}
              <p class="soft"><code>{backup.id}</code></p>
            </td>
            <td>
              {formatSize(backup.bytes)}
              <p class="soft small">{t('backups.added', { size: formatSize(backup.newBytes) })}</p>
            </td>
            <td>{formatNumber(backup.rows)}</td>
            <td>{formatDuration(backup.seconds)}</td>
            <td>
              <Badge tone={count > 0 ? 'degraded' : 'good'}>{t('backups.result', { count })}</Badge>
            </td>
          {/if}
        {/snippet}
      </Table>
    {/snippet}
  </Polled>
</section>
