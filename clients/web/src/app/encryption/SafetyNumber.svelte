<!-- The safety number of this user and one member, and the member's verification. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Conversation, MemberVerification } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    member,
  }: { chat: Chat; conversation: Conversation; member: MemberVerification } = $props()
  const name = $derived(chat.labelOf(member.userId))
  let current = $state<string | undefined>()
  /**
   * The safety number on the screen. It is not silently replaced when `current` changes, because
   * the user's next click could then verify a number that they never compared.
   */
  let shown = $state<string | undefined>()
  let problem = $state('')
  let isLoaded = $state(false)
  const isVerified = $derived(member.state === 'verified' || member.state === 'unapproved')
  /**
   * A value that changes whenever the member's identity may have changed, so that the number is
   * loaded again.
   */
  const version = $derived(`${member.state} ${member.devices.join()}`)

  $effect(() => {
    void version
    void untrack(load).then((text) => {
      problem = text
    })
  })

  function load() {
    return chat.notices.attempt(async () => {
      current = await chat.client.encryption.safetyNumber(conversation.peer, member.userId)
      shown ??= current
      isLoaded = true
    })
  }

  async function toggle() {
    const { client } = chat
    const { userId } = member
    problem = await chat.notices.attempt(() =>
      isVerified
        ? client.encryption.unverify(userId)
        : client.encryption.verify(conversation.peer, shown!, userId),
    )
    if (problem) await load()
  }
</script>

<p class="state {member.state}" role="status">
  {t(`verification.about.${member.state}`, { name })}
</p>
{#if current !== shown}
  <p class="problem" role="alert">{t('verification.numberChanged')}</p>
  <button
    class="outlined"
    onclick={() => {
      shown = current
      problem = ''
    }}
  >
    {t('verification.showNew')}
  </button>
{:else if shown}
  {#if !isVerified}<p>{t('encryption.compare')}</p>{/if}
  <div class="number" role="group" dir="ltr" aria-label={t('encryption.safetyNumber')}>{shown}</div>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  <button class={isVerified ? 'outlined' : 'main'} onclick={toggle}>
    {isVerified ? t('verification.remove') : t('verification.verify')}
  </button>
{:else if problem}
  <p class="problem" role="alert">{problem}</p>
{:else if isLoaded}
  <p class="soft">{t('verification.noIdentity', { name })}</p>
{/if}

<style>
  .state {
    font-weight: 600;
  }
  .verified {
    color: var(--good);
  }
  .changed,
  .unapproved {
    color: var(--bad);
  }
  /* Three lines of four groups. */
  .number {
    padding: 0.6rem calc(50% - 12ch);
    border-radius: var(--round);
    background: var(--raised);
    font:
      1.1rem/1.8 ui-monospace,
      'Cascadia Mono',
      Menlo,
      monospace;
    text-align: center;
  }
  button {
    justify-self: start;
  }
</style>
