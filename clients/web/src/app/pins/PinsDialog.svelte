<!-- Dialog with all pinned messages of a conversation, newest first. -->
<script lang="ts">
  import type { Conversation, Message } from '@synod/sdk'
  import Icon from '../../ui/Icon.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import type { Chat } from '../chat.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { observe } from '../common/observe'
  import { formatShortDate, isFromUnapprovedDevice, messageSummary } from '../format'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    close,
  }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
  // svelte-ignore state_referenced_locally (a dialog belongs to one conversation)
  const read = observe(chat.client.messages.pins(conversation.peer))
  let sheet: Sheet

  function jump(message: Message) {
    sheet.dismiss()
    void chat.current.seek(message)
  }
</script>

<Sheet bind:this={sheet} title={t('pins.title')} {close} tall>
  <ul>
    {#each read().messages as message (message.seq)}
      <li>
        <button class="message" onclick={() => jump(message)}>
          <span class="cut small soft">
            <bdi>{chat.nameOf(message.sender)}</bdi> · {formatShortDate(message.at)}
          </span>
          <MessagePreview
            what={messageSummary(message, chat)}
            isWarning={isFromUnapprovedDevice(message)}
          />
        </button>
        {#if chat.access.can(conversation, 'pin')}
          <button
            class="icon"
            onclick={() => chat.notices.watch(chat.client.messages.unpin(message))}
            aria-label={t('pins.unpin')}
            title={t('pins.unpin')}
          >
            <Icon name="close" size={18} />
          </button>
        {/if}
      </li>
    {/each}
  </ul>
  {#if read().loading}<p class="soft">
      {chat.connection.showOffline ? t('log.gapOffline') : t('log.loading')}
    </p>{/if}
</Sheet>

<style>
  li {
    display: flex;
    align-items: center;
    margin-inline-start: -0.8rem;
  }
  .message {
    display: grid;
    flex: 1;
    grid-template-columns: minmax(0, 1fr);
    text-align: start;
  }
</style>
