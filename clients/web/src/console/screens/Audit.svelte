<!-- The audit log of a period, newest first. The API pages from the oldest record, so the whole period is read. -->
<script lang="ts">
  import type { Schemas } from '../api'
  import type { Model } from '../model.svelte'
  import Pager from '../parts/Pager.svelte'
  import Polled from '../parts/Polled.svelte'
  import Table from '../parts/Table.svelte'
  import { Poll } from '../poll.svelte'
  import { formatDuration, formatTime, t, TIME_UNITS } from '../text'

  const { minute, hour, day } = TIME_UNITS
  const PERIODS = [5 * minute, hour, day, 7 * day, 90 * day]
  /** The most requests that are made for one time period. Each fetches up to 1,000 records. */
  const REQUESTS_MAX = 10
  const PAGE_ROWS = 50
  const INTERVAL_MS = 30_000

  const { model }: { model: Model } = $props()
  let seconds = $state(day)
  let actor = $state('')
  let offsets = $state<number[]>([])
  const offset = $derived(offsets.at(-1) ?? 0)
  const poll = new Poll(read, INTERVAL_MS, () => ({
    sinceMs: Date.now() - 1000 * seconds,
    actor: actor.trim(),
  }))

  async function read(query: { sinceMs: number; actor: string }) {
    const records: Schemas['AuditLogRecord'][] = []
    let after: string | undefined
    for (let request = 0; request < REQUESTS_MAX; request += 1) {
      const page = await model.api.call('get', '/v1/cluster/audit', { query: { ...query, after } })
      records.push(...page.records)
      after = page.next ?? undefined
      if (!after) break
    }
    return { records: records.reverse(), isComplete: !after }
  }
</script>

<div class="toolbar" oninput={() => (offsets = [])}>
  <input
    type="search"
    bind:value={actor}
    aria-label={t('audit.filter')}
    placeholder={t('audit.filter')}
    maxlength="80"
  />
  <select bind:value={seconds} aria-label={t('audit.period')}>
    {#each PERIODS as period (period)}<option value={period}>
        {t('audit.last', { period: formatDuration(period) })}
      </option>{/each}
  </select>
</div>
<Polled {poll}>
  {#snippet children({ records, isComplete })}
    {#if !isComplete}<p class="problem" role="alert">{t('audit.incomplete')}</p>{/if}
    <div class="card">
      <Table
        columns={[t('audit.time'), t('audit.actor'), t('audit.action')]}
        rows={records.slice(offset, offset + PAGE_ROWS)}
        empty={t('audit.none')}
      >
        {#snippet row(record)}
          <td class="nowrap soft">{formatTime(record.atMs)}</td>
          <td class="nowrap foreign">{record.actor}</td>
          <td class="foreign">{record.action}</td>
        {/snippet}
      </Table>
      <Pager
        bind:cursors={offsets}
        next={offset + PAGE_ROWS < records.length ? offset + PAGE_ROWS : null}
      />
    </div>
  {/snippet}
</Polled>
