<!-- What the user sets on a conversation for themselves. It applies at once, and on all of their devices. -->
<script lang="ts">
  import { notificationLevel, type Conversation } from '@synod/sdk'
  import Section from '../../ui/Section.svelte'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'
  import DeleteHistoryDialog from './DeleteHistoryDialog.svelte'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const levelGroup = $props.id()
  const { inbox } = $derived(chat.client)
  const { peer } = $derived(conversation)
  /**
   * The conversation's stored settings, combined into one string. A string is compared by value, so
   * `chosen` is reset only when a setting changes, and not by every new message.
   */
  const stored = $derived.by(() => {
    const { pinned = false, archived = false } = conversation
    return JSON.stringify({ level: notificationLevel(conversation), pinned, archived })
  })
  /**
   * The values that the controls show. A choice reaches the store only a moment after the click,
   * and the controls must not jump back in the meantime.
   */
  let chosen: { level: ReturnType<typeof notificationLevel>; pinned: boolean; archived: boolean } =
    $derived(JSON.parse(stored))
  /**
   * The notification levels to offer. `mentions` is left out in a direct conversation, where nobody
   * is mentioned, unless it is already chosen.
   */
  const levels = $derived(
    (['all', 'mentions', 'none'] as const).filter(
      (level) => level !== 'mentions' || peer.kind === 'group' || chosen.level === level,
    ),
  )
  let problem = $state('')
  let isDeleting = $state(false)

  async function change(choice: Partial<typeof chosen>, call: () => Promise<void>) {
    chosen = { ...chosen, ...choice }
    problem = ''
    problem = await chat.notices.attempt(call)
    if (problem) chosen = JSON.parse(stored)
  }
</script>

<Section title={t('notifications.title')}>
  <div>
    {#each levels as level (level)}
      <label class="choice">
        <input
          type="radio"
          name={levelGroup}
          checked={chosen.level === level}
          onchange={() => change({ level }, () => inbox.setNotifications(peer, level))}
        />
        {t(`level.${level}`)}
      </label>
    {/each}
  </div>
  {#if chosen.level === 'mentions' && conversation.encrypted}<p class="small soft">
      {t('level.encryptedMentions')}
    </p>{/if}
</Section>
<Section title={t('inbox.title')}>
  <div>
    <label class="choice">
      <input
        type="checkbox"
        bind:checked={
          () => chosen.pinned,
          (pinned) => change({ pinned }, () => (pinned ? inbox.pin(peer) : inbox.unpin(peer)))
        }
      />
      {t('inbox.pinned')}
    </label>
    <label class="choice">
      <input
        type="checkbox"
        bind:checked={
          () => chosen.archived,
          (archived) =>
            change({ archived }, () => (archived ? inbox.archive(peer) : inbox.unarchive(peer)))
        }
      />
      {t('inbox.archived')}
    </label>
  </div>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  <!-- An element that shows one conversation has no list to mark it in, or to remove it from. -->
  {#if chat.host.kind !== 'conversation'}
    <div class="buttons">
      <button class="outlined" onclick={() => chat.markUnread(conversation)}>
        {t('inbox.markUnread')}
      </button>
      <button class="outlined bad" onclick={() => (isDeleting = true)}>
        {t('history.delete')}
      </button>
    </div>
  {/if}
</Section>
{#if isDeleting}<DeleteHistoryDialog
    {chat}
    {conversation}
    close={() => (isDeleting = false)}
  />{/if}

<style>
  .buttons {
    display: flex;
    flex-wrap: wrap;
    gap: 0.5rem;
  }
</style>
