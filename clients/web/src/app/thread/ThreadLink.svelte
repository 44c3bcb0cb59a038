<!-- Opens the thread that a message of the conversation's log starts or belongs to. -->
<script lang="ts">
  import type { Message, PendingMessage } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { messageSummary } from '../format'
  import { t } from '../i18n'

  const { chat, message }: { chat: Chat; message: Message | PendingMessage } = $props()
  const seq = $derived('seq' in message ? message.seq : 0)
  const count = $derived(chat.current.view?.replyCounts[seq] ?? 0)
  /**
   * The thread to link to, if any. A reply that quotes a message needs no link to its thread,
   * because the quote already shows what the reply belongs to.
   */
  const thread = $derived(
    ('seq' in message && message.deleted) || message.replyTo ? undefined : message.thread,
  )
  const root = $derived(chat.current.view?.messages.find((other) => other.seq === thread))
</script>

{#if thread}
  <button
    class="small"
    onclick={() => {
      chat.current.threadRoot = thread
    }}
  >
    <Icon name="thread" size={16} />
    {#if root}<span>{t('thread.inThreadOf')}</span>
      <bdi class="cut">{messageSummary(root, chat)}</bdi>{:else}<span>
        {t('thread.inThread')}
      </span>{/if}
  </button>
{/if}
{#if count > 0}
  <button
    class="small"
    onclick={() => {
      chat.current.threadRoot = seq
    }}
  >
    <Icon name="thread" size={16} /><span>{t('thread.replies', { count })}</span>
  </button>
{/if}

<style>
  button {
    display: flex;
    align-items: center;
    gap: 0.35rem;
    max-width: min(18rem, 100% + 0.8rem);
    margin-inline: -0.4rem;
    padding: 0 0.4rem;
    color: var(--accent);
  }
  span {
    flex: none;
    font-weight: 600;
  }
</style>
