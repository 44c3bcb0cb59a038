<!-- Lists, creates and revokes API keys. -->
<script lang="ts">
  import Confirm from '../../ui/Confirm.svelte'
  import { attempt } from '../api'
  import type { Model } from '../model.svelte'
  import Choices from '../parts/Choices.svelte'
  import Polled from '../parts/Polled.svelte'
  import Secret from '../parts/Secret.svelte'
  import Table from '../parts/Table.svelte'
  import { Poll } from '../poll.svelte'
  import { formatList, formatTime, t } from '../text'

  const SCOPES = ['users', 'messages', 'moderation', 'events']

  const { model }: { model: Model } = $props()
  const poll = new Poll(() => model.api.call('get', '/v1/cluster/api-keys'))
  let draft = $state<{ name: string; scopes: string[] }>()
  let secret = $state('')

  async function create() {
    secret = (await model.api.call('post', '/v1/cluster/api-keys', { body: draft! })).key
    poll.refresh()
  }

  const revoke = (name: string) =>
    model.ask(
      'revoke',
      { name },
      () => model.api.call('delete', '/v1/cluster/api-keys/{name}', { path: { name } }),
      poll,
    )
</script>

<div class="toolbar">
  <p class="soft">{t('keys.about')}</p>
  <button class="main" onclick={() => (draft = { name: '', scopes: SCOPES })}>
    {t('keys.new')}
  </button>
</div>
<Polled {poll}>
  {#snippet children({ keys })}
    <div class="card">
      <Table
        columns={[t('column.name'), t('keys.scopes'), t('column.created')]}
        rows={keys}
        key={({ name }) => name}
        hasActions
        empty={t('keys.none')}
      >
        {#snippet row({ name, scopes, createdAtMs })}
          <td class="foreign"><strong>{name}</strong></td>
          <td>{formatList(scopes)}</td>
          <td class="nowrap soft">{formatTime(createdAtMs)}</td>
          <td>
            <div class="actions">
              <button class="bad" onclick={() => revoke(name)}>{t('ask.revoke.action')}</button>
            </div>
          </td>
        {/snippet}
      </Table>
    </div>
  {/snippet}
</Polled>

{#if draft}
  <Confirm
    title={t('keys.new')}
    action={t('console.create')}
    harmless
    disabled={draft.scopes.length === 0}
    confirm={() => attempt(create)}
    close={() => (draft = undefined)}
  >
    <label class="field">
      {t('column.name')}<input
        bind:value={draft.name}
        required
        maxlength="64"
        autocapitalize="none"
      />
    </label>
    <Choices legend={t('keys.scopes')} names={SCOPES} bind:chosen={draft.scopes} />
  </Confirm>
{:else if secret}
  <Secret title={t('keys.secret')} {secret} close={() => (secret = '')} />
{/if}
