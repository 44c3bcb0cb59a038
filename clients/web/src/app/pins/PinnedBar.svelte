<!-- Shows one pinned message below the header. A click leads to it, and then the bar shows the next older one. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import Icon from '../../ui/Icon.svelte'
  import type { Chat } from '../chat.svelte'
  import Lazy from '../common/Lazy.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { observe } from '../common/observe'
  import { isFromUnapprovedDevice, messageSummary } from '../format'
  import { t } from '../i18n'
  import { dialogs } from '../lazy-modules'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  // svelte-ignore state_referenced_locally (a bar belongs to one conversation)
  const { peer } = conversation
  let clicks = $state(0)
  let showsAll = $state(false)
  const pins = $derived(conversation.pins ?? [])
  /** The index of the pin that is shown, counted from the newest. */
  const index = $derived(clicks % pins.length)
  const seq = $derived(pins.at(-1 - index)!)
  /** Only the pins that the user steps to are fetched. */
  const read = $derived(observe(chat.client.messages.pins(peer, { limit: index + 1 })))
  const message = $derived(read().messages.find((pinned) => pinned.seq === seq))
  const close = () => (showsAll = false)

  function jump() {
    void chat.current.seek({ peer, seq })
    clicks += 1
  }
</script>

<div class="pins" part="pins">
  <button class="pinned small" onclick={jump}>
    <Icon name="pin" size={18} />
    <span class="lines">
      <span class="title">{t('pins.position', { position: index + 1, count: pins.length })}</span>
      {#if message}<MessagePreview
          who={chat.nameOf(message.sender)}
          what={messageSummary(message, chat)}
          isWarning={isFromUnapprovedDevice(message)}
        />
      {:else}<span class="soft">{t('bubble.earlierMessage')}</span>{/if}
    </span>
  </button>
  <button
    class="icon"
    onclick={() => (showsAll = true)}
    aria-label={t('pins.title')}
    title={t('pins.title')}
  >
    <Icon name="list" />
  </button>
</div>
{#if showsAll}
  <Lazy source={dialogs} {close}>
    {#snippet children({ PinsDialog })}<PinsDialog {chat} {conversation} {close} />{/snippet}
  </Lazy>
{/if}

<style>
  .pins {
    display: flex;
    align-items: center;
    padding: 0.15rem 1.1rem;
    border-bottom: 1px solid var(--line);
    background: var(--panel);
  }
  .pinned {
    display: flex;
    flex: 1;
    align-items: center;
    gap: 0.7rem;
    min-width: 0;
    padding: 0.2rem 0.7rem;
    line-height: 1.3;
    text-align: start;
  }
  .lines {
    display: grid;
    min-width: 0;
  }
  .title,
  .pinned > :global(svg) {
    color: var(--accent);
    font-weight: 600;
  }
  @container (max-width: 44em) {
    .pins {
      padding-inline: 0.2rem 0.8rem;
    }
  }
</style>
