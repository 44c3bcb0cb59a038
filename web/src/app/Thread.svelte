<!-- One conversation: header, message log and composer. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Conversation, Message } from '@synod/sdk'
  import Avatar from './Avatar.svelte'
  import Boundary from './Boundary.svelte'
  import Bubble from './Bubble.svelte'
  import type { Chat } from './chat.svelte'
  import Composer from './Composer.svelte'
  import Group from './Group.svelte'
  import Icon from './Icon.svelte'
  import Encryption from './Encryption.svelte'
  import { formatDay, formatPresence } from './format'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  let log: HTMLElement
  let content: HTMLElement
  let composer = $state<Composer>()!
  /** The newest message is in view, and the log follows new ones. */
  let atBottom = $state(true)
  /** Scrolling to the newest message, which is not loaded yet. */
  let scrollingToEnd = false
  /** The last scroll position that was set or observed. */
  let lastScrollTop = 0
  let members = $state(false)
  let lock = $state(false)
  let replying = $state.raw<Message | undefined>()
  let editing = $state.raw<Message | undefined>()

  const { peer } = $derived(conversation)
  const isChannel = $derived(conversation.kind === 'channel')
  const typist = $derived(chat.typing.get(conversation.id))
  const subtitle = $derived(
    chat.showOffline ? 'No connection' : typist ? (peer.kind === 'group' ? `${typist} is typing…` : 'typing…')
      : peer.kind === 'group' ? `${conversation.memberCount} members` : chat.online ? formatPresence(chat.presence[peer.name]) : '',
  )

  function onScroll() {
    lastScrollTop = log.scrollTop
    const left = log.scrollHeight - log.scrollTop - log.clientHeight
    scrollingToEnd &&= left < 60
    atBottom = left < 60 && (chat.atEnd || scrollingToEnd)
    if (log.scrollTop < log.clientHeight) chat.loadOlder()
    if (left < log.clientHeight) chat.loadNewer()
    markReadIfVisible()
  }
  function markReadIfVisible() {
    if (atBottom && !document.hidden) chat.markRead()
  }
  function toEnd() {
    log.scrollTop = log.scrollHeight
    lastScrollTop = log.scrollTop
  }
  function down() {
    atBottom = scrollingToEnd = true
    chat.showLatest()
    toEnd()
  }

  /** Scroll anchor: the first visible message stays in place when items are added or removed. */
  let anchor: { id: string; top: number } | undefined
  const topOf = (element: Element) => element.getBoundingClientRect().top
  $effect.pre(() => {
    void [chat.items, chat.hasGap]
    if (!log) return
    // Scroll events arrive late. Handle an upward scroll now, so that it is not undone.
    if (log.scrollTop < lastScrollTop) untrack(onScroll)
    const firstVisible = [...log.querySelectorAll('article[id]')].find((one) => one.getBoundingClientRect().bottom > topOf(log))
    anchor = firstVisible && { id: firstVisible.id, top: topOf(firstVisible) }
  })
  $effect(() => {
    void [chat.items, chat.hasGap]
    const found = chat.targetSeq > 0 ? document.getElementById(`message-${chat.targetSeq}`) : null
    const anchorElement = anchor && document.getElementById(anchor.id)
    if (found) {
      atBottom = false
      chat.targetSeq = 0
      found.scrollIntoView({ block: 'center' })
      found.focus({ preventScroll: true })
    } else if (atBottom && chat.targetSeq === 0) {
      toEnd()
      scrollingToEnd &&= !chat.atEnd
    } else if (anchor && anchorElement) {
      log.scrollTop += topOf(anchorElement) - anchor.top
    }
    anchor = undefined // Further scrolling invalidates it.
    if (log.scrollHeight <= log.clientHeight) chat.fill()
    markReadIfVisible()
  })
  $effect(() => {
    const sizes = new ResizeObserver(() => { if (atBottom) toEnd() })
    sizes.observe(content)
    sizes.observe(log)
    return () => sizes.disconnect()
  })

  function reply(message: Message) { editing = undefined; replying = message; composer?.focus() }
  function edit(message: Message) { replying = undefined; editing = message; composer?.focus() }
</script>

<svelte:document onvisibilitychange={markReadIfVisible} />

<section aria-label="Conversation with {conversation.title}">
  <header>
    <button class="icon back" onclick={() => chat.show(undefined)} aria-label="Back to the list"><Icon name="back" /></button>
    <Avatar name={conversation.title} group={peer.kind === 'group'} />
    <div class="who">
      <h1 class="cut"><bdi>{conversation.title}</bdi></h1>
      <p class="cut small soft">{subtitle}</p>
    </div>
    {#if !conversation.left && peer.name !== chat.me && !isChannel}
      <button class="icon" class:soft={!conversation.encrypted} onclick={() => { lock = true }} aria-label={conversation.encrypted ? 'Encrypted' : 'Encrypt this conversation'}>
        <Icon name={conversation.encrypted ? 'lock' : 'unlocked'} />
      </button>
    {/if}
    {#if peer.kind === 'group' && !conversation.left}
      <button class="icon" onclick={() => { members = true }} aria-label="Members"><Icon name="people" /></button>
    {/if}
  </header>

  <!-- svelte-ignore a11y_no_noninteractive_tabindex (what scrolls must be reached by keyboard) -->
  <div class="log" bind:this={log} onscroll={onScroll} tabindex="0" role="log" aria-live="off" aria-label="Messages">
    <div bind:this={content}>
      {#if chat.hasGap}<p class="note">{chat.showOffline ? 'Earlier messages are not stored in this browser. They will load when you are back online.' : 'Loading…'}</p>{/if}
      {#each chat.items as item (item.key)}
        <Boundary what="message">
          {#if item.kind === 'day'}<h2>{formatDay(item.at)}</h2>
          {:else if item.kind === 'unread'}<p class="new">New messages</p>
          {:else if item.kind === 'note'}<p class="note" dir="auto">{item.text}</p>
          {:else if item.kind === 'partial'}
            <p class="partial" dir="auto" aria-busy="true">{#if peer.kind === 'group'}<bdi class="small">{item.message.sender}</bdi>{/if}{item.message.text}</p>
          {:else}<Bubble {chat} {conversation} {item} {reply} {edit} />{/if}
        </Boundary>
      {:else}
        {#if !chat.hasGap}<p class="note">This is the beginning.</p>{/if}
      {/each}
    </div>
  </div>
  {#if !atBottom}
    <button class="icon down" onclick={down} aria-label="To the newest message"><Icon name="down" /></button>
  {/if}

  {#if chat.notice}<p class="note problem" role="alert">{chat.notice}</p>{/if}
  {#if conversation.left}
    <p class="note">You are not a member of this conversation any more.</p>
  {:else if isChannel && !conversation.canPost}
    <p class="note">Only owners and admins can post in this channel.</p>
  {:else}
    <Composer bind:this={composer} {chat} {conversation} bind:replying bind:editing sent={down} />
  {/if}
</section>
{#if lock}<Encryption {chat} {conversation} close={() => { lock = false }} />{/if}
{#if members}<Group {chat} {conversation} close={() => { members = false }} />{/if}

<style>
  section { position: relative; display: flex; flex-direction: column; min-height: 0; min-width: 0; }
  /* Fixed height, so that the log does not shift when the second line appears. */
  header { display: flex; align-items: center; gap: 0.8rem; min-height: 4.1rem; padding: 0.6rem 1.1rem; border-bottom: 1px solid var(--line); background: var(--panel); }
  .who { flex: 1; min-width: 0; }
  h1 { font-size: 1.05rem; }
  .who p:empty { display: none; }
  .back { display: none; margin-inline-start: -0.6rem; }
  .log { flex: 1; overflow-y: auto; overflow-anchor: none; padding: 1rem clamp(0.8rem, 4vw, 3rem); }
  .log:focus-visible { outline-offset: -3px; }
  .partial { width: fit-content; max-width: min(38rem, 74vw); margin-top: 0.7rem; padding: 0.5rem 0.85rem; border: 1px dashed var(--line); border-radius: var(--round); background: var(--panel); white-space: pre-wrap; overflow: clip; overflow-wrap: anywhere; }
  .partial bdi { display: block; font-weight: 600; color: var(--accent); }
  .partial::after { content: ' ▍' / ''; color: var(--accent); }
  .note { overflow-wrap: anywhere; }
  h2, .note, .new { margin: 1rem auto 0.6rem; font-size: 0.82rem; font-weight: 500; color: var(--soft); text-align: center; }
  .new { display: flex; align-items: center; gap: 0.8rem; color: var(--accent); font-weight: 600; }
  .new::before, .new::after { content: ''; flex: 1; border-top: 1px solid currentColor; opacity: 0.5; }
  .down { position: absolute; right: 1.4rem; bottom: 5.5rem; background: var(--panel); border: 1px solid var(--line); }
  @media (max-width: 44rem) { .back { display: inline-grid; } header { padding-inline: 0.8rem; } }
</style>
