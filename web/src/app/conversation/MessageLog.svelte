<!-- The scrolling list of a conversation's messages. It loads more on demand and marks them as read. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Conversation, Message } from '@synod/sdk'
  import Boundary from '../common/Boundary.svelte'
  import Bubble from '../message/Bubble.svelte'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { formatDay } from '../format'
  import { t } from '../i18n'

  interface Props { chat: Chat; conversation: Conversation; reply: (message: Message) => void; edit: (message: Message) => void }
  const { chat, conversation, reply, edit }: Props = $props()
  let log: HTMLElement
  let content: HTMLElement
  /** The newest message is in view, and the log follows new ones. */
  let atBottom = $state(true)
  /** Scrolling to the newest message, which is not loaded yet. */
  let scrollingToEnd = false
  /** The last scroll position that was set or observed. */
  let lastScrollTop = 0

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
  /** Scrolls to the newest message, loading it if needed. */
  export function showNewest() {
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
</script>

<svelte:document onvisibilitychange={markReadIfVisible} />

<!-- svelte-ignore a11y_no_noninteractive_tabindex (what scrolls must be reached by keyboard) -->
<div class="log" bind:this={log} onscroll={onScroll} tabindex="0" role="log" aria-live="off" aria-label={t('log.label')}>
  <div bind:this={content}>
    {#if chat.hasGap}<p class="note">{chat.showOffline ? t('log.gapOffline') : t('log.loading')}</p>{/if}
    {#each chat.items as item (item.key)}
      <Boundary what="message">
        {#if item.kind === 'day'}<h2>{formatDay(item.at)}</h2>
        {:else if item.kind === 'unread'}<p class="new">{t('log.unread')}</p>
        {:else if item.kind === 'note'}<p class="note" dir="auto">{item.text}</p>
        {:else if item.kind === 'partial'}
          <p class="partial" dir="auto" aria-busy="true">{#if conversation.peer.kind === 'group'}<bdi class="small">{item.message.sender}</bdi>{/if}{item.message.text}</p>
        {:else}<Bubble {chat} {conversation} {item} {reply} {edit} />{/if}
      </Boundary>
    {:else}
      {#if !chat.hasGap}<p class="note">{t('log.beginning')}</p>{/if}
    {/each}
  </div>
</div>
{#if !atBottom}
  <button class="icon down" onclick={showNewest} aria-label={t('log.toNewest')}><Icon name="down" /></button>
{/if}

<style>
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
</style>
