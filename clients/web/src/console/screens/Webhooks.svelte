<!-- The event feed's webhooks with their last failure, and the push notifications that could not be delivered. -->
<script lang="ts">
  import Confirm from '../../ui/Confirm.svelte'
  import { attempt, type Schemas } from '../api'
  import type { Model } from '../model.svelte'
  import Badge from '../parts/Badge.svelte'
  import Choices from '../parts/Choices.svelte'
  import DeadLetters from '../parts/DeadLetters.svelte'
  import Polled from '../parts/Polled.svelte'
  import Secret from '../parts/Secret.svelte'
  import { Poll } from '../poll.svelte'
  import { formatList, formatTime, t } from '../text'

  type Webhook = Schemas['Webhook']

  const TYPES: Schemas['EventType'][] = [
    'message.created',
    'message.updated',
    'message.deleted',
    'reaction.changed',
    'member.added',
    'member.removed',
    'conversation.created',
    'conversation.deleted',
    'user.created',
    'user.updated',
    'user.deleted',
    'report.created',
  ]

  const { model }: { model: Model } = $props()
  const poll = new Poll(() => model.api.call('get', '/v1/admin/webhooks'))
  let draft = $state<{ url: string; types: Schemas['EventType'][] }>()
  let secret = $state('')

  const isFailing = ({ lastFailureAt, lastSuccessAt }: Webhook) =>
    lastFailureAt !== null &&
    (lastSuccessAt === null || Date.parse(lastFailureAt) > Date.parse(lastSuccessAt))

  async function create() {
    secret = (await model.api.call('post', '/v1/admin/webhooks', { body: draft! })).secret
    poll.refresh()
  }

  const remove = ({ id, url }: Webhook) =>
    model.ask(
      'deleteWebhook',
      { url },
      () => model.api.call('delete', '/v1/admin/webhooks/{id}', { path: { id } }),
      poll,
    )
</script>

<div class="toolbar">
  <p class="soft">{t('webhooks.about')}</p>
  <button class="main" onclick={() => (draft = { url: '', types: TYPES })}>
    {t('webhooks.new')}
  </button>
</div>
<Polled {poll}>
  {#snippet children({ webhooks })}
    {#each webhooks as webhook (webhook.id)}
      {@const { url, types, lastSuccessAt, lastFailureAt, lastFailure, lostEventsAt } = webhook}
      <article class="card">
        <div class="toolbar">
          <h2 class="foreign">{url}</h2>
          {#if isFailing(webhook)}
            <Badge tone="down">{t('webhooks.failing')}</Badge>
          {:else}
            <Badge tone={lastSuccessAt ? 'good' : 'notice'}>
              {t(lastSuccessAt ? 'webhooks.delivering' : 'webhooks.idle')}
            </Badge>
          {/if}
        </div>
        <dl class="facts">
          <dt>{t('webhooks.events')}</dt>
          <dd>
            {TYPES.every((type) => types.includes(type))
              ? t('webhooks.allEvents')
              : formatList(types)}
          </dd>
          <dt>{t('webhooks.lastSuccess')}</dt>
          <dd>{lastSuccessAt ? formatTime(lastSuccessAt) : '–'}</dd>
          {#if lastFailureAt}
            <dt>{t('webhooks.lastFailure')}</dt>
            <dd>
              {formatTime(lastFailureAt)}
              <p class="foreign" class:problem={isFailing(webhook)}>{lastFailure}</p>
            </dd>
          {/if}
          {#if lostEventsAt}<dt>{t('webhooks.lost')}</dt>
            <dd class="problem">{formatTime(lostEventsAt)}</dd>{/if}
        </dl>
        <div class="actions">
          <button class="bad" onclick={() => remove(webhook)}>
            {t('ask.deleteWebhook.action')}
          </button>
        </div>
      </article>
    {:else}
      <p class="card soft">{t('webhooks.none')}</p>
    {/each}
  {/snippet}
</Polled>
<DeadLetters {model} />

{#if draft}
  <Confirm
    title={t('webhooks.new')}
    action={t('console.create')}
    harmless
    disabled={draft.types.length === 0}
    confirm={() => attempt(create)}
    close={() => (draft = undefined)}
  >
    <label class="field">
      {t('webhooks.url')}<input type="url" bind:value={draft.url} required />
    </label>
    <Choices legend={t('webhooks.events')} names={TYPES} bind:chosen={draft.types} />
  </Confirm>
{:else if secret}
  <Secret title={t('webhooks.secret')} {secret} close={() => (secret = '')} />
{/if}
