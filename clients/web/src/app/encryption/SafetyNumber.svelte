<!-- The safety number of this user and one member, and the member's verification. -->
<script lang="ts">
  import type { Conversation, MemberVerification } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat, conversation, member }: { chat: Chat; conversation: Conversation; member: MemberVerification } = $props()
  const name = $derived(chat.labelOf(member.userId))
  let current = $state<string | undefined>()
  /** Never replaced unnoticed, or a click could verify a number that nobody compared. */
  let shown = $state<string | undefined>()
  let problem = $state('')

  $effect(() => {
    void conversation.last // New messages include handshakes.
    void chat.client.safetyNumber(conversation.peer, member.userId).then((number) => {
      current = number
      shown ??= number
    }, (error: unknown) => chat.showError(error))
  })

  async function toggle() {
    const { client } = chat
    const { userId, state } = member
    problem = await chat.attempt(() => (state === 'verified' ? client.unverify(userId) : client.verify(conversation.peer, shown!, userId)))
  }
</script>

<p class="state {member.state}" role="status">{t(`verification.about.${member.state}`, { name })}</p>
{#if current !== shown}
  <p class="problem" role="alert">{t('verification.numberChanged')}</p>
  <button class="outlined" onclick={() => { shown = current }}>{t('verification.showNew')}</button>
{:else if shown}
  {#if member.state !== 'verified'}<p>{t('encryption.compare')}</p>{/if}
  <div class="number" role="group" dir="ltr" aria-label={t('encryption.safetyNumber')}>{shown}</div>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  <button class={member.state === 'verified' ? 'outlined' : 'main'} onclick={toggle}>
    {member.state === 'verified' ? t('verification.remove') : t('verification.verify')}
  </button>
{/if}

<style>
  .state { font-weight: 600; }
  .verified { color: var(--good); }
  .changed { color: var(--bad); }
  /* Three lines of four groups. */
  .number {
    padding: 0.6rem calc(50% - 12ch); border-radius: var(--round); background: var(--raised);
    font: 1.1rem/1.8 ui-monospace, 'Cascadia Mono', Menlo, monospace; text-align: center;
  }
  button { justify-self: start; }
</style>
