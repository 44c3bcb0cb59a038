<!-- Finds users by the start of their id, and suspends, signs out or deletes them or their direct conversations. -->
<script lang="ts">
  import Confirm from '../../ui/Confirm.svelte'
  import { attempt } from '../api'
  import type { Model } from '../model.svelte'
  import Badge from '../parts/Badge.svelte'
  import Pager from '../parts/Pager.svelte'
  import Polled from '../parts/Polled.svelte'
  import PrefixSearch from '../parts/PrefixSearch.svelte'
  import Table from '../parts/Table.svelte'
  import { Poll } from '../poll.svelte'
  import { formatTime, t } from '../text'

  const TONES = { active: 'good', suspended: 'degraded', deleted: 'notice' } as const
  /**
   * How often the search for users is repeated. A search visits every shard, so it is repeated
   * rarely and does not run on every key press.
   */
  const INTERVAL_MS = 30_000

  const { model }: { model: Model } = $props()
  let prefix = $state('')
  let cursors = $state<string[]>([])
  let deleting = $state<{ user: string; erase: boolean }>()
  let conversation = $state<{ userId: string; peerId: string }>()
  const poll = new Poll(
    (query) => model.api.call('get', '/v1/admin/users', { query }),
    INTERVAL_MS,
    () => ({ prefix, after: cursors.at(-1), limit: 50 }),
  )

  const suspend = (user: string) =>
    model.ask(
      'suspend',
      { user },
      () => model.api.call('put', '/v1/admin/users/{user}/suspension', { path: { user } }),
      poll,
    )
  const unsuspend = (user: string) =>
    model.ask(
      'unsuspend',
      { user },
      () => model.api.call('delete', '/v1/admin/users/{user}/suspension', { path: { user } }),
      poll,
    )
  const signOut = (user: string) =>
    model.ask(
      'signOut',
      { user },
      () => model.api.call('delete', '/v1/admin/users/{user}/sessions', { path: { user } }),
      poll,
    )

  async function remove() {
    const { user, erase } = deleting!
    await model.api.call('delete', '/v1/admin/users/{user}', {
      path: { user },
      query: { messages: erase ? 'erase' : 'keep' },
    })
    poll.refresh()
  }

  async function removeConversation() {
    const { userId, peerId } = conversation!
    await model.api.call('delete', '/v1/admin/conversations', {
      query: { userId: userId.trim(), peerId: peerId.trim() },
    })
  }
</script>

<PrefixSearch
  label={t('users.search')}
  {prefix}
  search={(wanted) => {
    prefix = wanted
    cursors = []
  }}
/>
<Polled {poll}>
  {#snippet children({ users, next })}
    <div class="card">
      <Table
        columns={[t('users.id'), t('column.state'), t('column.created')]}
        rows={users}
        key={({ userId }) => userId}
        hasActions
        empty={t('users.none')}
      >
        {#snippet row({ userId, displayName, state, createdAt, deletion })}
          <td class="foreign">
            <strong>{userId}</strong>
            <p class="soft small cut">{displayName}</p>
          </td>
          <td>
            <Badge tone={TONES[state]}>
              {deletion?.finished === false ? t('users.deleting') : t(`userState.${state}`)}
            </Badge>
          </td>
          <td class="nowrap soft">{formatTime(createdAt)}</td>
          <td class="buttons">
            {#if state !== 'deleted'}
              <div class="actions">
                {#if state === 'active'}
                  <button onclick={() => suspend(userId)}>{t('ask.suspend.action')}</button>
                {:else}
                  <button onclick={() => unsuspend(userId)}>{t('ask.unsuspend.action')}</button>
                {/if}
                <button onclick={() => signOut(userId)}>{t('ask.signOut.action')}</button>
                <button class="bad" onclick={() => (deleting = { user: userId, erase: false })}>
                  {t('users.delete')}
                </button>
              </div>
            {/if}
          </td>
        {/snippet}
      </Table>
      <Pager bind:cursors {next} />
    </div>
  {/snippet}
</Polled>
<div class="actions">
  <button class="bad" onclick={() => (conversation = { userId: '', peerId: '' })}>
    {t('users.endConversation')}
  </button>
</div>

{#if conversation}
  <Confirm
    title={t('users.endConversation')}
    action={t('users.delete')}
    disabled={!conversation.userId || !conversation.peerId}
    confirm={() => attempt(removeConversation)}
    close={() => (conversation = undefined)}
  >
    <p>{t('users.endConversationText')}</p>
    <label class="field">
      {t('users.firstUser')}<input
        bind:value={conversation.userId}
        autocapitalize="none"
        spellcheck="false"
      />
    </label>
    <label class="field">
      {t('users.secondUser')}<input
        bind:value={conversation.peerId}
        autocapitalize="none"
        spellcheck="false"
      />
    </label>
  </Confirm>
{/if}

{#if deleting}
  <Confirm
    title={t('users.deleteTitle')}
    action={t('users.delete')}
    confirm={() => attempt(remove)}
    close={() => (deleting = undefined)}
  >
    <p>{t('users.deleteText', { user: deleting.user })}</p>
    <label><input type="checkbox" bind:checked={deleting.erase} /> {t('users.erase')}</label>
  </Confirm>
{/if}

<style>
  /* A long display name must not widen its column. */
  .cut {
    width: 0;
    min-width: 100%;
  }
  @media (min-width: 68.01rem) {
    .buttons {
      width: 18.5rem;
    }
  }
</style>
