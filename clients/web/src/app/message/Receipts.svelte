<!-- The dialog that lists who has read, and who has only received, an own message in a group. -->
<script lang="ts">
  import { onMount } from 'svelte'
  import type { Message, MessageReceipts } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import Section from '../../ui/Section.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import { messageSummary } from '../format'
  import UserList from './UserList.svelte'
  import { t } from '../i18n'

  const { chat, message, close }: { chat: Chat; message: Message; close: () => void } = $props()
  /**
   * How often the receipts are fetched again. They are polled because no event reports the progress
   * of an individual member.
   */
  const REFRESH_MS = 3_000

  let receipts = $state.raw<MessageReceipts>()
  let problem = $state('')
  const readBy = $derived(new Set(receipts?.readBy))
  const received = $derived(receipts?.deliveredTo.filter((user) => !readBy.has(user)) ?? [])

  onMount(() => {
    const shown = message
    let isOpen = true
    void (async () => {
      while (isOpen) {
        if (!document.hidden)
          problem = await chat.notices.attempt(async () => {
            receipts = await chat.client.messages.receipts(shown)
          })
        await new Promise((resolve) => setTimeout(resolve, REFRESH_MS))
      }
    })()
    return () => {
      isOpen = false
    }
  })
</script>

{#snippet list(title: string, users: string[])}
  <Section {title}>
    <UserList label={title} {users} />
  </Section>
{/snippet}

<Sheet title={t('receipts.title')} {close}>
  <p class="quote soft"><MessagePreview what={messageSummary(message, chat)} /></p>
  {#if readBy.size > 0}{@render list(t('receipts.read', { count: readBy.size }), [...readBy])}{/if}
  {#if received.length > 0}{@render list(
      t('receipts.received', { count: received.length }),
      received,
    )}{/if}
  {#if receipts && readBy.size + received.length === 0}<p>{t('receipts.nobody')}</p>{/if}
  {#if problem}<p class="problem" role="alert">{problem}</p>{:else if !receipts}<p class="soft">
      {t('log.loading')}
    </p>{/if}
  <p class="hint small soft">{t('receipts.hint')}</p>
</Sheet>

<style>
  .quote {
    margin-bottom: 1rem;
    padding-inline-start: 0.6rem;
    border-inline-start: 3px solid var(--accent);
  }
  .hint,
  .problem {
    margin-top: 1rem;
  }
</style>
