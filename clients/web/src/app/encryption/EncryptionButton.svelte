<!-- Shows in the header that a conversation is encrypted, or is about to be, and whether it is verified, and opens the dialog about it. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { observe } from '../common/observe'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    onclick,
  }: { chat: Chat; conversation: Conversation; onclick: () => void } = $props()
  // svelte-ignore state_referenced_locally (a header belongs to one conversation)
  const verifications = observe(chat.client.encryption.verifications(conversation.peer))
  const state = $derived.by(() => {
    if (!conversation.encrypted) return 'off'
    if (conversation.pausedBy || conversation.unapprovedDevices) return 'warning'
    return verifications().verified ? 'verified' : 'on'
  })
  const ICONS = { off: 'queued', on: 'lock', verified: 'verified', warning: 'warning' } as const
</script>

<button
  class="icon {state}"
  {onclick}
  aria-label={t(`encryption.button.${state}`)}
  title={t(`encryption.button.${state}`)}
>
  <Icon name={ICONS[state]} />
  {#if state === 'verified' || state === 'warning'}<span class="small">
      {t(`verification.state.${state}`)}
    </span>{/if}
</button>

<style>
  .off {
    color: var(--soft);
  }
  .verified {
    color: var(--good);
  }
  .warning {
    color: var(--bad);
  }
  span {
    display: none;
  }
  @container (min-width: 30em) {
    button:has(span) {
      display: inline-flex;
      gap: 0.35rem;
      width: auto;
      padding-inline: 0.6rem;
      border-radius: 1.2rem;
    }
    span {
      display: inline;
      font-weight: 600;
    }
  }
</style>
