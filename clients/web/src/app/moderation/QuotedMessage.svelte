<!-- The message that a dialog is about, on one line. -->
<script lang="ts">
  import type { Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { messageSummary } from '../format'

  const { chat, message }: { chat: Chat; message: Message } = $props()
</script>

<blockquote class="soft">
  <MessagePreview who={chat.nameOf(message.sender)} what={messageSummary(message, chat)} />
</blockquote>

<style>
  blockquote {
    min-width: 0;
    margin: 0;
    padding: 0.2rem 0.7rem;
    border-inline-start: 3px solid var(--accent);
  }
</style>
