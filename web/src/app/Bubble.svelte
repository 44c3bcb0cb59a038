<!-- One message with its delivery state and actions. User content is always rendered as text. -->
<script lang="ts">
  import { tick } from 'svelte'
  import type { Conversation, Message } from '@synod/sdk'
  import Attachment from './Attachment.svelte'
  import type { Chat } from './chat.svelte'
  import Icon from './Icon.svelte'
  import MessagePreview from './MessagePreview.svelte'
  import type { TimelineItem } from './timeline'
  import { formatDateTime, splitLinks, formatProblem, formatSize, formatTime, messageSummary } from './format'

  interface Props {
    chat: Chat; conversation: Conversation; item: Extract<TimelineItem, { kind: 'message' | 'waiting' }>
    reply: (message: Message) => void; edit: (message: Message) => void
  }
  const { chat, conversation, item, reply, edit }: Props = $props()
  const REACTIONS = ['👍', '❤️', '😂', '😮', '😢', '🙏']
  const STATE_LABELS = { queued: 'Waiting for a connection', sending: 'Sending', sent: 'Sent', delivered: 'Delivered', read: 'Read', failed: 'Not sent' }

  /** Explanations for unreadable encrypted messages. */
  const UNREADABLE_REASONS: Record<string, string> = {
    before: 'Encrypted before this browser had the keys. Your other devices may have it.',
    gone: 'The keys for this message are no longer available.',
    forged: 'This message failed verification and is hidden.',
    clear: 'This message should have been encrypted and is hidden.',
  }

  let open = $state(false)
  let more: HTMLButtonElement | undefined = $state()
  let tools: HTMLElement | undefined = $state()
  const stored = $derived(item.kind === 'message' ? item.message : undefined)
  const outgoing = $derived(item.kind === 'waiting' ? item.message : undefined)
  const own = $derived(item.kind === 'waiting' || item.own)
  const hasComposer = $derived(conversation.kind !== 'channel' || conversation.canPost)
  const deleted = $derived(stored?.deleted ?? false)
  const unreadable = $derived(UNREADABLE_REASONS[stored?.encryption ?? ''])
  const follows = $derived(item.kind === 'message' && item.follows)
  const reactions = $derived.by(() => {
    const usersByReaction = new Map<string, string[]>()
    for (const { user, text } of stored?.reactions ?? []) usersByReaction.set(text, [...(usersByReaction.get(text) ?? []), user])
    return [...usersByReaction]
  })

  async function toggle() {
    open = !open
    await tick()
    if (open) tools?.querySelector('button')?.focus()
    else more?.focus()
  }
  function finish(change: Promise<void>) {
    change.catch((error: unknown) => chat.showError(error))
    open = false
    more?.focus()
  }
  function react(text: string) {
    const mine = stored?.reactions.find((reaction) => reaction.user === chat.me)?.text
    if (stored) finish(chat.client.react(stored, mine === text ? null : text))
  }
</script>

<article class:own class:follows data-state={item.state} id={stored && `message-${stored.seq}`} tabindex="-1">
  <div class="bubble">
    {#if !own && !follows && conversation.peer.kind === 'group'}<p class="sender small"><bdi>{stored?.sender}</bdi></p>{/if}
    {#if item.message.replyTo > 0 && !deleted}
      <button class="quote small" onclick={() => chat.seek({ conversation: conversation.id, seq: item.message.replyTo })}>
        {#if item.repliedTo}<MessagePreview who={item.repliedTo.sender} what={messageSummary(item.repliedTo)} />{:else}An earlier message{/if}
      </button>
    {/if}
    {#if deleted}
      <p class="soft">Message deleted</p>
    {:else if unreadable}
      <p class="soft sealed"><Icon name="lock" size={16} /> {unreadable}</p>
    {:else}
      {#each stored?.uris ?? [] as uri, at (`${at} ${uri}`)}<Attachment {chat} {uri} attachments={stored?.attachments} />{/each}
      {#each outgoing?.files ?? [] as file, at (at)}
        <p class="file"><Icon name="file" /> <span class="cut">{file.name}</span> <span class="small soft">{formatSize(file.size)}</span></p>
      {/each}
      {#if outgoing?.files.some((file) => !file.uri) && !outgoing.problem}
        <progress value={chat.progress.get(outgoing.messageId) ?? 0} aria-label="Upload"></progress>
      {/if}
      {#if item.message.text}
        <p class="text" dir="auto">{#each splitLinks(item.message.text) as piece, at (at)}{#if piece.href}<a href={piece.href} target="_blank" rel="noopener noreferrer">{piece.text}</a>{:else}{piece.text}{/if}{/each}</p>
      {/if}
    {/if}
    <p class="foot small soft">
      {#if stored && stored.edits > 0 && !deleted}<span>edited</span>{/if}
      <time datetime={new Date(item.message.at).toISOString()} title={formatDateTime(item.message.at)}>{formatTime(item.message.at)}</time>
      {#if item.state}<span class="state {item.state}" title={STATE_LABELS[item.state]}><Icon name={item.state} size={16} /><span class="sr-only">{STATE_LABELS[item.state]}</span></span>{/if}
    </p>
  </div>

  {#if stored && !deleted && !conversation.left}
    <button class="icon more" bind:this={more} onclick={toggle} aria-expanded={open} aria-label="Actions for this message"><Icon name="more" size={18} /></button>
  {/if}
  {#if reactions.length > 0}
    <div class="reactions">
      {#each reactions as [text, users] (text)}
        <button class="small" onclick={() => react(text)} aria-pressed={users.includes(chat.me)} aria-label="{text} by {users.join(', ')}" title={users.join(', ')}>{text} {users.length}</button>
      {/each}
    </div>
  {/if}
  {#if open && stored}
    <div class="tools" bind:this={tools} role="toolbar" tabindex="-1" aria-label="Actions" onkeydown={(event) => { if (event.key === 'Escape') void toggle() }}>
      {#if !conversation.encrypted}
        {#each REACTIONS as text (text)}<button onclick={() => react(text)} aria-label="React with {text}">{text}</button>{/each}
      {/if}
      {#if hasComposer}<button onclick={() => { open = false; reply(stored) }}>Reply</button>{/if}
      {#if hasComposer && own && stored.text && !conversation.encrypted}<button onclick={() => { open = false; edit(stored) }}>Edit</button>{/if}
      {#if own}<button class="bad" onclick={() => finish(chat.client.delete(stored))}>Delete for everybody</button>{/if}
    </div>
  {/if}
  {#if outgoing?.problem}
    <div class="tools" role="alert">
      <span class="problem small">{formatProblem(outgoing.problem)}</span>
      <button onclick={() => chat.client.retry(outgoing.messageId)}>Try again</button>
      <button class="bad" onclick={() => chat.client.discard(outgoing.messageId)}>Discard</button>
    </div>
  {:else if outgoing?.status === 'queued'}
    <div class="tools late"><button class="small" onclick={() => chat.client.discard(outgoing.messageId)}>Do not send</button></div>
  {/if}
</article>

<style>
  article { display: grid; grid-template-columns: minmax(0, auto) auto 1fr; align-items: center; margin-top: 0.7rem; }
  .follows { margin-top: 0.2rem; }
  .own { grid-template-columns: 1fr auto minmax(0, auto); }
  .bubble { grid-row: 1; max-width: min(38rem, 74vw); padding: 0.5rem 0.85rem 0.35rem; border-radius: var(--round); background: var(--panel); border: 1px solid var(--line); overflow-wrap: anywhere; }
  .own .bubble { grid-column: 3; background: var(--own); border-color: transparent; }
  .own .more { grid-column: 2; grid-row: 1; }
  .own .reactions, .own .tools { justify-self: end; }
  .sender { font-weight: 600; color: var(--accent); }
  /* Stacked combining marks must not paint over other messages. */
  .text, .reactions button { overflow: clip; overflow-clip-margin: 0.25rem; }
  .text { white-space: pre-wrap; }
  .sealed, .file { display: flex; align-items: center; gap: 0.4rem; }
  article:focus-visible { outline: none; }
  article:focus-visible .bubble { outline: 2px solid var(--accent); }
  .quote { display: block; max-width: 100%; min-height: 0; margin: 0.1rem 0 0.3rem; padding: 0 0.6rem; border-radius: 0; text-align: start; border-inline-start: 3px solid var(--accent); color: var(--soft); }
  .foot { display: flex; justify-content: flex-end; gap: 0.4rem; font-size: 0.75rem; }
  .own .soft { color: light-dark(#4a5653, #b9c6c1); }
  .state.read { color: var(--accent); }
  .state.failed { color: var(--bad); }
  progress { width: 100%; height: 0.4rem; }
  .more { width: 2rem; height: 2rem; color: var(--soft); opacity: 0; }
  article:hover .more, .more:focus-visible, .more[aria-expanded='true'] { opacity: 1; }
  @media (hover: none) { .more { opacity: 0.7; } }
  .reactions, .tools { grid-column: 1 / -1; display: flex; flex-wrap: wrap; align-items: center; gap: 0.25rem; margin-top: 0.25rem; }
  .reactions button { padding: 0.1rem 0.55rem; border: 1px solid var(--line); background: var(--panel); border-radius: 1rem; }
  .reactions button[aria-pressed='true'] { border-color: var(--accent); background: var(--own); }
  .tools:has(button + button) { padding: 0.25rem; border: 1px solid var(--line); border-radius: var(--round); background: var(--panel); }
  .tools .problem { padding: 0 0.5rem; }
  /* Delay the button, so that the layout does not shift for messages that are sent immediately. */
  .late { animation: late 0s 1.5s backwards; }
  @keyframes late { from { height: 0; margin: 0; overflow: hidden; visibility: hidden; } }
</style>
