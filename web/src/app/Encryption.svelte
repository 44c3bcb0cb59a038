<!--
  Dialog that shows a conversation's encryption state and safety number, or enables encryption.
-->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from './chat.svelte'
  import Sheet from './Sheet.svelte'

  const { chat, conversation, close }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
  let problem = $state('')
  let busy = $state(false)
  let number = $state<string | undefined>()
  const { peer, encrypted, encryptionRequested } = $derived(conversation)
  const others = $derived(peer.kind === 'group' ? 'the members' : peer.name)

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

<Sheet title={encrypted ? 'Encrypted' : 'Encrypt this conversation'} {close}>
  <div class="about">
    {#if encrypted}
      <p>Only you and {others} can read these messages. The servers store them but cannot read them.</p>
      {#if number}
        <p>To verify that this conversation is private, compare this number with {peer.name}, in person or on the phone. It changes when either of you adds a device.</p>
        <p class="number" aria-label="Safety number">{number}</p>
      {:else if peer.kind === 'direct'}
        <p class="soft">This browser is waiting for the keys.</p>
      {/if}
    {:else if encryptionRequested}
      <p role="status">{conversation.encryptionStalled ? `No other member can receive encrypted messages yet. Your messages are queued until one can.` : 'Setting up encryption. Your messages are queued until it is ready.'}</p>
    {:else}
      <p>Only you and {others} will be able to read new messages, on your signed-in devices. This cannot be undone.</p>
      <p class="soft">A new device can read only messages sent after it was added. Messages can no longer be edited, reacted to or found by search.</p>
      {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
      <button class="main" onclick={enable} disabled={busy}>Encrypt it</button>
    {/if}
  </div>
</Sheet>

<style>
  .about { display: grid; gap: 0.9rem; }
  .number { font: 1.15rem/1.8 ui-monospace, 'Cascadia Mono', Menlo, monospace; text-align: center; padding: 0.6rem 1.5rem; border-radius: var(--round); background: var(--raised); }
</style>
