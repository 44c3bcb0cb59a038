<!-- The reactions below a message. A click adds or removes the user's own. -->
<script lang="ts">
  import type { Conversation, Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { formatList, formatNumber } from '../format'
  import { t } from '../i18n'
  import { mayReact, toggleReaction } from './actions'
  import { splitReaction } from './reactions'

  const {
    chat,
    conversation,
    message,
  }: { chat: Chat; conversation: Conversation; message: Message } = $props()
  const isEnabled = $derived(mayReact(chat, conversation))
  const reactions = $derived.by(() => {
    // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It is local to this function.
    const usersByReaction = new Map<string, string[]>()
    const genuine = message.reactions.filter(({ unapprovedDevice }) => !unapprovedDevice)
    for (const { user, text } of genuine)
      for (const part of splitReaction(text))
        usersByReaction.set(part, [...(usersByReaction.get(part) ?? []), user])
    return [...usersByReaction]
  })
</script>

{#if reactions.length > 0}
  <div class="reactions below" part="reactions">
    {#each reactions as [text, users] (text)}
      {@const names = formatList(users.map((user) => chat.labelOf(user)))}
      <button
        class="small"
        onclick={() => isEnabled && toggleReaction(chat, message, text)}
        aria-disabled={!isEnabled || undefined}
        aria-pressed={users.includes(chat.me)}
        aria-label={t('actions.reactedBy', { reaction: text, users: names, count: users.length })}
        title={names}
      >
        {text}
        {formatNumber(users.length)}
      </button>
    {/each}
  </div>
{/if}

<style>
  button {
    min-height: 1.6rem;
    padding: 0 0.5rem;
    border: 1px solid var(--line);
    border-radius: 1rem;
    background: var(--panel);
    /* Stacked combining marks must not paint over other messages. */
    overflow: clip;
    overflow-clip-margin: 0.25rem;
  }
  button[aria-pressed='true'] {
    border-color: var(--accent);
    background: var(--own);
    color: var(--own-ink);
  }
</style>
