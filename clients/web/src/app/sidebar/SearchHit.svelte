<!-- A message that a search found. -->
<script lang="ts">
  import type { Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import {
    formatDateTime,
    formatShortDate,
    isFromUnapprovedDevice,
    messageSummary,
  } from '../format'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    message: Message
    /** Resolves with the name of the message's group. */
    groupTitleOf: (message: Message) => Promise<string>
  }
  const { chat, message, groupTitleOf }: Props = $props()
</script>

<button onclick={() => chat.current.seek(message)} title={formatDateTime(message.at)}>
  <span class="cut">
    <bdi>
      {#if message.peer.kind === 'direct'}{chat.nameOf(message.peer.name)}
      {:else}{#await groupTitleOf(message) then title}{title}{/await}{/if}
    </bdi>
    <span class="small soft">{formatShortDate(message.at)}</span>
  </span>
  <span class="small soft">
    <MessagePreview
      who={message.sender === chat.me ? t('sidebar.you') : chat.nameOf(message.sender)}
      what={messageSummary(message, chat)}
      isWarning={isFromUnapprovedDevice(message)}
    />
  </span>
</button>

<style>
  button {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    text-align: start;
  }
  button:focus-visible {
    outline-offset: -2px;
  }
</style>
