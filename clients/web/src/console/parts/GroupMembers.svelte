<!-- The members of a chat group or channel. An operator adds and removes them, and sets their roles. -->
<script lang="ts">
  import Confirm from '../../ui/Confirm.svelte'
  import { attempt, type Schemas } from '../api'
  import type { Model } from '../model.svelte'
  import { Poll } from '../poll.svelte'
  import { t } from '../text'
  import Pager from './Pager.svelte'
  import Polled from './Polled.svelte'
  import Table from './Table.svelte'

  const ROLES: Schemas['Role'][] = ['owner', 'admin', 'member']

  const {
    model,
    group,
    name,
    close,
  }: { model: Model; group: string; name: string; close: () => void } = $props()
  let cursors = $state<string[]>([])
  let adding = $state<{ typed: string }>()
  let changing = $state<{ user: string; role: Schemas['Role'] }>()
  const added = $derived(adding?.typed.split(/[\s,]+/).filter(Boolean) ?? [])
  const poll = new Poll(
    (query) =>
      model.api.call('get', '/v1/admin/groups/{group}/members', { path: { group }, query }),
    undefined,
    () => ({ after: cursors.at(-1), limit: 50 }),
  )

  const remove = (user: string) =>
    model.ask(
      'removeMember',
      { group, user },
      () =>
        model.api.call('delete', '/v1/admin/groups/{group}/members/{user}', {
          path: { group, user },
        }),
      poll,
    )

  async function add() {
    await model.api.call('post', '/v1/admin/groups/{group}/members', {
      path: { group },
      body: { members: added },
    })
    poll.refresh()
  }
  async function setRole() {
    const { user, role } = changing!
    await model.api.call('put', '/v1/admin/groups/{group}/members/{user}', {
      path: { group, user },
      body: { role },
    })
    poll.refresh()
  }
</script>

<div class="toolbar">
  <div class="title">
    <h2 class="foreign" tabindex="-1" {@attach (heading) => heading.focus()}>
      {t('members.title', { group })}
    </h2>
    <p class="soft small cut"><bdi>{name}</bdi></p>
  </div>
  <button class="outlined" onclick={close}>{t('members.back')}</button>
  <button class="main" onclick={() => (adding = { typed: '' })}>{t('members.addTitle')}</button>
</div>
<Polled {poll}>
  {#snippet children({ members, next })}
    <div class="card">
      <Table
        columns={[t('users.id'), t('members.role')]}
        rows={members}
        key={({ userId }) => userId}
        hasActions
        empty={t('members.none')}
      >
        {#snippet row({ userId, role })}
          <td class="foreign"><strong>{userId}</strong></td>
          <td>{t(`memberRole.${role}`)}</td>
          <td>
            <div class="actions">
              <button onclick={() => (changing = { user: userId, role })}>
                {t('members.setRole')}
              </button>
              <button class="bad" onclick={() => remove(userId)}>
                {t('ask.removeMember.action')}
              </button>
            </div>
          </td>
        {/snippet}
      </Table>
      <Pager bind:cursors {next} />
    </div>
  {/snippet}
</Polled>

{#if adding}
  <Confirm
    title={t('members.addTitle')}
    action={t('members.add')}
    harmless
    disabled={added.length === 0}
    confirm={() => attempt(add)}
    close={() => (adding = undefined)}
  >
    <label class="field">
      {t('members.ids')}<input autocapitalize="none" spellcheck="false" bind:value={adding.typed} />
    </label>
  </Confirm>
{/if}
{#if changing}
  <Confirm
    title={t('members.setRole')}
    action={t('members.setRole')}
    harmless
    confirm={() => attempt(setRole)}
    close={() => (changing = undefined)}
  >
    <p class="foreign">{t('members.setRoleText', { user: changing.user, group })}</p>
    <label class="field">
      {t('members.role')}
      <select bind:value={changing.role}>
        {#each ROLES as role (role)}<option value={role}>{t(`memberRole.${role}`)}</option>{/each}
      </select>
    </label>
  </Confirm>
{/if}

<style>
  .title {
    flex: 1 1 16rem;
    min-width: 0;
  }
  h2 {
    outline: none;
  }
</style>
