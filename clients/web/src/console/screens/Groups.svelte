<!-- Finds chat groups and channels by the start of their id, renames or deletes them, and opens their members. -->
<script lang="ts">
  import Confirm from '../../ui/Confirm.svelte'
  import { attempt, type Schemas } from '../api'
  import type { Model } from '../model.svelte'
  import GroupMembers from '../parts/GroupMembers.svelte'
  import Pager from '../parts/Pager.svelte'
  import Polled from '../parts/Polled.svelte'
  import PrefixSearch from '../parts/PrefixSearch.svelte'
  import Table from '../parts/Table.svelte'
  import { Poll } from '../poll.svelte'
  import { formatNumber, formatTime, t } from '../text'

  /** A search visits every shard, so it is repeated rarely. */
  const INTERVAL_MS = 30_000

  const { model }: { model: Model } = $props()
  const columns = [t('groups.id'), t('groups.kind'), t('groups.members'), t('groups.lastActivity')]
  let prefix = $state('')
  let cursors = $state<string[]>([])
  let renaming = $state<{ group: string; name: string }>()
  let opened = $state.raw<Schemas['GroupSummary']>()
  const poll = new Poll(
    (query) => model.api.call('get', '/v1/admin/groups', { query }),
    INTERVAL_MS,
    () => ({ prefix, after: cursors.at(-1), limit: 50 }),
  )

  const remove = (group: string) =>
    model.ask(
      'deleteGroup',
      { group },
      () => model.api.call('delete', '/v1/admin/groups/{group}', { path: { group } }),
      poll,
    )

  async function rename() {
    const { group, name } = renaming!
    await model.api.call('patch', '/v1/admin/groups/{group}', {
      path: { group },
      body: { name: name.trim() },
    })
    poll.refresh()
  }
</script>

{#if opened}
  <GroupMembers
    {model}
    group={opened.groupId}
    name={opened.name}
    close={() => {
      opened = undefined
      poll.refresh()
    }}
  />
{:else}
  <PrefixSearch
    label={t('groups.search')}
    {prefix}
    search={(wanted) => {
      prefix = wanted
      cursors = []
    }}
  />
  <Polled {poll}>
    {#snippet children({ groups, next })}
      <div class="card">
        <Table
          {columns}
          rows={groups}
          key={({ groupId }) => groupId}
          hasActions
          empty={t('groups.none')}
        >
          {#snippet row(group)}
            <td class="foreign">
              <strong>{group.groupId}</strong>
              <p class="soft small cut">{group.name}</p>
            </td>
            <td>{t(`groupKind.${group.kind}`)}</td>
            <td>{formatNumber(group.memberCount)}</td>
            <td class="nowrap soft">{formatTime(group.lastActivity)}</td>
            <td class="buttons">
              <div class="actions">
                <button onclick={() => (opened = group)}>{t('groups.members')}</button>
                <button onclick={() => (renaming = { group: group.groupId, name: group.name })}>
                  {t('groups.rename')}
                </button>
                <button class="bad" onclick={() => remove(group.groupId)}>
                  {t('ask.deleteGroup.action')}
                </button>
              </div>
            </td>
          {/snippet}
        </Table>
        <Pager bind:cursors {next} />
      </div>
    {/snippet}
  </Polled>
{/if}

{#if renaming}
  <Confirm
    title={t('groups.renameTitle')}
    action={t('groups.rename')}
    harmless
    confirm={() => attempt(rename)}
    close={() => (renaming = undefined)}
  >
    <p class="foreign">{t('groups.renameText', { group: renaming.group })}</p>
    <label class="field">
      {t('column.name')}<input dir="auto" required bind:value={renaming.name} />
    </label>
  </Confirm>
{/if}

<style>
  /* A long name must not widen its column. */
  .cut {
    width: 0;
    min-width: 100%;
  }
  @media (min-width: 68.01rem) {
    .foreign {
      width: 24%;
    }
    .buttons {
      min-width: 17.5rem;
    }
  }
</style>
