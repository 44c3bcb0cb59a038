<!-- Shows and sets how long a conversation keeps its messages. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import SheetPage from '../../ui/SheetPage.svelte'
  import { formatDuration } from '../format'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const DAY = 86_400
  const PERIODS = [0, 3_600, DAY, 7 * DAY, 30 * DAY, 365 * DAY]
  const { kind, peer } = $derived(conversation)
  const current = $derived(conversation.retention ?? 0)
  const periods = $derived([...new Set([...PERIODS, current])].sort((one, other) => one - other))
  let chosen = $derived(current)
  let asking = $state(false)
  let problem = $state('')

  const describe = (seconds: number) => (seconds > 0 ? formatDuration(seconds) : t('retention.off'))
  const save = () =>
    chat.notices.attempt(() => chat.client.inbox.setRetention(peer, chosen), {
      no_such_conversation: t('retention.needsMessage'),
    })

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    // Ask for confirmation only if a group's period gets shorter, since only that erases existing
    // messages.
    asking = kind !== 'direct' && chosen > 0 && (current === 0 || chosen < current)
    problem = asking ? '' : await save()
  }
</script>

<SheetPage title={t('retention.title')} icon="timer" value={describe(current)}>
  <p role="status">
    {current > 0
      ? t('retention.current', { kind, duration: describe(current) })
      : t('retention.currentOff')}
  </p>
  {#if chat.access.can(conversation, 'retention')}
    <form onsubmit={submit}>
      <div role="radiogroup" aria-label={t('retention.period')}>
        {#each periods as seconds (seconds)}
          <label class="choice">
            <input type="radio" name="retention" value={seconds} bind:group={chosen} />
            {describe(seconds)}
          </label>
        {/each}
      </div>
      <p class="small soft">{t('retention.about', { kind })}</p>
      {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
      <button class="main" disabled={chosen === current}>{t('retention.save')}</button>
    </form>
  {:else}
    <p class="small soft">{t('retention.ownersOnly')}</p>
  {/if}
  {#if asking}
    <Confirm
      title={t('retention.ask')}
      action={t('retention.erase')}
      confirm={save}
      close={() => {
        asking = false
      }}
    >
      <p>{t('retention.effect', { duration: describe(chosen) })}</p>
    </Confirm>
  {/if}
</SheetPage>

<style>
  form {
    display: grid;
    gap: 0.8rem;
  }
  button {
    justify-self: start;
  }
</style>
