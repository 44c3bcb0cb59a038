<!-- Push notifications that were given up on. An operator can retry or discard each. -->
<script lang="ts">
  import type { Model } from '../model.svelte'
  import { Poll } from '../poll.svelte'
  import { formatList, formatNumber, formatTime, t } from '../text'
  import Polled from './Polled.svelte'
  import Table from './Table.svelte'

  const ROWS_MAX = 50
  /** Listing the dead letters visits every shard, so it is repeated rarely. */
  const INTERVAL_MS = 30_000

  const { model }: { model: Model } = $props()
  const poll = new Poll(() => model.api.call('get', '/v1/cluster/dead-letters'), INTERVAL_MS)
  const columns = [
    t('letters.failed'),
    t('letters.kind'),
    t('letters.attempts'),
    t('reports.reason'),
  ]

  const retry = (letter: string) =>
    model.ask(
      'retry',
      { letter },
      () => model.api.call('post', '/v1/cluster/dead-letters/{letter}/retry', { path: { letter } }),
      poll,
    )
  const discard = (letter: string) =>
    model.ask(
      'discard',
      { letter },
      () => model.api.call('delete', '/v1/cluster/dead-letters/{letter}', { path: { letter } }),
      poll,
    )
</script>

<section class="card" aria-label={t('letters.title')}>
  <h2>{t('letters.title')}</h2>
  <Polled {poll}>
    {#snippet children({ letters, unresponsiveShards })}
      {#if unresponsiveShards.length > 0}<p class="problem">
          {t('letters.incomplete', { groups: formatList(unresponsiveShards) })}
        </p>{/if}
      <Table
        {columns}
        rows={letters.slice(0, ROWS_MAX)}
        key={({ id }) => id}
        hasActions
        empty={t('letters.none')}
      >
        {#snippet row({ id, failedAt, kind, attempts, reason })}
          <td class="nowrap soft">{formatTime(failedAt)}</td>
          <td>{kind}</td>
          <td>{formatNumber(attempts)}</td>
          <td class="foreign">{reason}</td>
          <td>
            <div class="actions">
              <button onclick={() => retry(id)}>{t('ask.retry.action')}</button>
              <button class="bad" onclick={() => discard(id)}>{t('ask.discard.action')}</button>
            </div>
          </td>
        {/snippet}
      </Table>
      {#if letters.length > ROWS_MAX}<p class="soft">
          {t('letters.more', { count: ROWS_MAX })}
        </p>{/if}
    {/snippet}
  </Polled>
</section>
