<!--
  Dialog that shows a conversation's encryption state and safety number, or enables encryption.
-->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import { t } from '../i18n'

  const { chat, conversation, close }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
  let problem = $state('')
  let busy = $state(false)
  let number = $state<string | undefined>()
  const { peer, encrypted, encryptionRequested } = $derived(conversation)

  $effect(() => {
    void conversation.last // Rerun on new messages, which include handshakes.
    if (encrypted) void chat.client.safetyNumber(peer).then((found) => { number = found })
  })

  async function enable() {
    busy = true
    problem = await chat.attempt(() => chat.client.encrypt(peer))
    busy = false
  }
</script>

<Sheet title={encrypted ? t('encryption.titleOn') : t('encryption.titleOff')} {close}>
  <div class="about">
    {#if encrypted}
      <p>{peer.kind === 'group' ? t('encryption.onGroup') : t('encryption.onDirect', { name: peer.name })}</p>
      {#if number}
        <p>{t('encryption.compare', { name: peer.name })}</p>
        <p class="number" aria-label={t('encryption.safetyNumber')}>{number}</p>
      {:else if peer.kind === 'direct'}
        <p class="soft">{t('encryption.waitingForKeys')}</p>
      {/if}
    {:else if encryptionRequested}
      <p role="status">{conversation.encryptionStalled ? t('encryption.stalled') : t('encryption.settingUp')}</p>
    {:else}
      <p>{peer.kind === 'group' ? t('encryption.offerGroup') : t('encryption.offerDirect', { name: peer.name })}</p>
      <p class="soft">{t('encryption.limits')}</p>
      {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
      <button class="main" onclick={enable} disabled={busy}>{t('encryption.enable')}</button>
    {/if}
  </div>
</Sheet>

<style>
  .about { display: grid; gap: 0.9rem; }
  .number { font: 1.15rem/1.8 ui-monospace, 'Cascadia Mono', Menlo, monospace; text-align: center; padding: 0.6rem 1.5rem; border-radius: var(--round); background: var(--raised); }
</style>
