<!-- What can be done with a message that is not sent: after a failure, and while it waits. -->
<script lang="ts">
  import type { Conversation, PendingMessage } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { formatProblem } from '../format'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    outgoing,
  }: { chat: Chat; conversation: Conversation; outgoing: PendingMessage } = $props()
  /**
   * Whether a retry would send the message as plaintext, although the user wrote it expecting
   * encryption.
   */
  const losesEncryption = $derived(
    ['encryption_refused', 'encryption_cancelled'].includes(outgoing.problem?.code ?? '') &&
      !conversation.encrypted &&
      (!conversation.encryptionRequested || conversation.encryptionRefused !== undefined),
  )

  async function retry({ messageId }: PendingMessage) {
    // If the conversation still has a request for encryption that was refused, cancel that request
    // before the retry. Otherwise the message would fail again.
    if (losesEncryption && conversation.encryptionRequested)
      await chat.client.encryption.cancel(conversation.peer)
    await chat.client.messages.retry(messageId)
  }
</script>

{#if outgoing.problem}
  <div class="below tools" role="alert">
    <span class="problem small">
      {outgoing.problem.code === 'encryption_refused'
        ? t('encryption.refusedMessage')
        : formatProblem(outgoing.problem)}
    </span>
    <button onclick={() => chat.notices.watch(retry(outgoing))}>
      {losesEncryption ? t('actions.sendUnencrypted') : t('actions.retry')}
    </button>
    <button class="bad" onclick={() => chat.client.messages.discard(outgoing.messageId)}>
      {t('actions.discard')}
    </button>
  </div>
{:else if outgoing.status === 'queued'}
  <div class="below tools late">
    <button class="small" onclick={() => chat.client.messages.discard(outgoing.messageId)}>
      {t('actions.doNotSend')}
    </button>
  </div>
{/if}

<style>
  .tools:has(button + button) {
    padding: 0.25rem;
    border: 1px solid var(--line);
    border-radius: var(--round);
    background: var(--panel);
  }
  .tools .problem {
    padding: 0 0.5rem;
  }
  /* Delay the button, so that the layout does not shift for messages that are sent immediately. */
  .late {
    animation: late 0s 1.5s backwards;
  }
  @keyframes late {
    from {
      height: 0;
      margin: 0;
      overflow: hidden;
      visibility: hidden;
    }
  }
</style>
