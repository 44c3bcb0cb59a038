<!-- The scrolling list of a conversation's messages. It opens at the first unread one, and marks what was seen as read. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Conversation, Message } from '@synod/sdk'
  import LongText from '../../ui/LongText.svelte'
  import Boundary from '../common/Boundary.svelte'
  import Bubble from '../message/Bubble.svelte'
  import type { Chat } from '../chat.svelte'
  import CustomContent from '../message/CustomContent.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { formatDay, formatUnread } from '../format'
  import { t } from '../i18n'
  import Slot from '../common/Slot.svelte'
  import { answerKey } from './timeline'
  import { firstBelow, firstVisible, isOnScreen, shownMessages, topOf } from './viewport'

  interface Props {
    chat: Chat
    conversation: Conversation
    reply: (message: Message) => void
    edit: (message: Message) => void
  }
  const { chat, conversation, reply, edit }: Props = $props()
  /** The log follows new messages while it is this close to its end. */
  const END_PX = 60
  /** Room above the first unread message, for the divider and a line of context. */
  const ABOVE_UNREAD_PX = 110

  /** The date that floats over the top of the log covers this much of it. */
  const DAY_PX = 48
  let log: HTMLElement
  let content: HTMLElement
  /** The log follows new messages. */
  let atBottom = $state(true)
  /**
   * No message up to this seq is unread. This value can be ahead of the conversation's stored read
   * cursor.
   */
  let seen = $state(0)
  /**
   * The seq of the oldest message that has been on the screen since the log last jumped to another
   * position. The jump skipped any earlier messages, so they stay unread.
   */
  let seenFrom = 0
  /** True until the log has settled on its initial scroll position. */
  let isOpening = true
  const openedAt = Date.now()
  /** True while the log is scrolling to the newest message, and that message is not loaded yet. */
  let scrollingToEnd = false
  /** The last scroll position that was set or observed. */
  let lastScrollTop = 0
  const unread = $derived(Math.max(0, Math.min(conversation.unread, conversation.last - seen)))
  const capped = $derived(conversation.unreadCapped === true && unread === conversation.unread)

  /**
   * The time of the topmost message on the screen. It is only set while the heading of that
   * message's day is scrolled out of view.
   */
  let dayOnTop = $state<number>()
  const distanceToEnd = () => log.scrollHeight - log.scrollTop - log.clientHeight
  function scrollTo(top: number) {
    log.scrollTop = top
    lastScrollTop = log.scrollTop
  }
  function onScroll() {
    if (!log) return // A scroll event can arrive after the log was removed.
    if (log.scrollTop !== lastScrollTop) {
      lastScrollTop = log.scrollTop
      scrollingToEnd &&= distanceToEnd() < END_PX
      atBottom = distanceToEnd() < END_PX && (chat.current.atEnd || scrollingToEnd)
      if (isOpening && !atBottom) {
        isOpening = false
        seenFrom = Infinity
      }
    }
    markSeen()
    findDayOnTop()
    loadMore(log.clientHeight)
  }

  function findDayOnTop() {
    const top = topOf(log)
    const seq = firstVisible(log)?.seq
    const hasHeadingNearTop = [...log.querySelectorAll('h2')].some(
      (day) => topOf(day) > top && topOf(day) < top + DAY_PX,
    )
    dayOnTop = hasHeadingNearTop
      ? undefined
      : chat.current.view?.messages.find((message) => message.seq === seq)?.at
  }
  /**
   * Loads more messages if the viewport is within `margin` pixels of either end of the loaded
   * window. It does nothing during a jump, because extending the window would cancel the jump.
   */
  function loadMore(margin: number) {
    if (chat.current.targetSeq > 0 || scrollingToEnd || log.clientHeight === 0) return
    if (log.scrollHeight <= log.clientHeight) return chat.current.fill()
    if (log.scrollTop < margin) chat.current.loadOlder()
    if (distanceToEnd() < margin) chat.current.loadNewer()
  }
  function markSeen() {
    const first =
      isOnScreen(log) && chat.current.targetSeq === 0 && !isOpening ? firstVisible(log) : undefined
    if (!first) return
    seenFrom = Math.min(seenFrom, first.seq)
    const last = (firstBelow(log) ?? { seq: shownMessages(log).at(-1)!.seq + 1 }).seq - 1
    seen = Math.max(seen, chat.current.markSeen(seenFrom, last))
  }
  /** Scrolls to the newest message, loading it if needed, and marks the conversation as read. */
  export function showNewest() {
    atBottom = true
    chat.current.highlightedSeq = 0
    scrollingToEnd = !chat.current.atEnd
    seen = conversation.last
    chat.client.inbox.markRead({ conversation: conversation.id, seq: seen })
    chat.current.showLatest()
    scrollTo(log.scrollHeight)
  }
  function onKeydown(event: KeyboardEvent) {
    if (event.key !== 'End' || event.target !== log) return
    event.preventDefault()
    showNewest()
  }

  /**
   * Returns the first unread message, unless a jump has skipped it. It also checks `seen`, because
   * the timeline's snapshot may not yet reflect what the user has just seen.
   */
  function firstUnseen(): Message | undefined {
    const from = chat.current.view?.firstUnread
    if (from === undefined || from < seenFrom) return undefined
    // Collect the streamed answers that the user has watched being written. They do not count as
    // unseen, so that the log does not scroll back to their start when they finish.
    const watched = isOpening || !isOnScreen(log) ? [] : chat.current.streamed
    return chat.current.view?.messages.find((message) => {
      const { seq, sender, deleted } = message
      const isNew = seq >= from && seq > seen && sender !== chat.me && !deleted
      return isNew && !watched.includes(answerKey(message))
    })
  }
  /**
   * Scrolls towards the end, but not past the first unread message. Returns false, without
   * scrolling, if the "new messages" divider must first be rendered above that message.
   */
  function follow(): boolean {
    const first = firstUnseen()
    const element = first && shownMessages(log).find(({ seq }) => seq >= first.seq)?.element
    const end = log.scrollHeight - log.clientHeight
    const top = element
      ? Math.max(0, log.scrollTop + topOf(element) - topOf(log) - ABOVE_UNREAD_PX)
      : end
    const stopsEarly = top < end - 1
    // Show the "new messages" divider only if the user missed the message. A message that arrives
    // while the user is watching needs none.
    const wasMissed =
      isOpening ||
      stopsEarly ||
      !isOnScreen(log) ||
      (chat.current.dividerSeq === 0 && (first?.at ?? 0) < openedAt)
    if (first && wasMissed && chat.current.dividerSeq !== first.seq) {
      chat.current.dividerSeq = first.seq
      return false
    }
    scrollTo(stopsEarly ? top : log.scrollHeight)
    scrollingToEnd &&= !chat.current.atEnd
    isOpening &&= !first && chat.current.hasGap
    atBottom = !stopsEarly && (chat.current.atEnd || scrollingToEnd || isOpening)
    return true
  }

  /** Scroll anchor: the first visible message stays in place when items are added or removed. */
  let anchor: { seq: number; top: number } | undefined
  /**
   * True while a streamed answer that is still being written fills the screen. Nothing above the
   * answer moves, so the log needs no scroll anchor.
   */
  let isInsideAnswer = false
  /** Restores the scroll position after the items changed. */
  function place() {
    const { targetSeq } = chat.current
    const target = log.querySelector<HTMLElement>(`#message-${targetSeq}`)
    const anchored = anchor && log.querySelector<HTMLElement>(`#message-${anchor.seq}`)
    if (target) {
      atBottom = isOpening = false
      seenFrom = Infinity
      chat.current.targetSeq = 0
      // Do not use `scrollIntoView`. When the chat is a custom element, that would also scroll the
      // surrounding page.
      scrollTo(
        log.scrollTop + topOf(target) - topOf(log) - (log.clientHeight - target.offsetHeight) / 2,
      )
      // Make the target the scroll anchor now. This function may run again before the anchor is
      // next measured, and the old anchor's message may no longer be loaded by then.
      anchor = { seq: targetSeq, top: topOf(target) }
      // During a search, leave the focus in the search field, from which the user steps through the
      // matches.
      if (!chat.current.isSearching) target.focus({ preventScroll: true })
      atBottom = chat.current.atEnd && distanceToEnd() < END_PX
    } else if (!atBottom && anchor && anchored) {
      scrollTo(log.scrollTop + topOf(anchored) - anchor.top)
    } else if (chat.current.targetSeq === 0 && (atBottom || !isInsideAnswer)) {
      if (!atBottom) {
        // The anchor is no longer in the timeline's window, for example because the window moved
        // after another device read these messages. Position the log as if it had just opened.
        atBottom = isOpening = true
        seenFrom = 0
      }
      if (!follow()) return
    }
    markSeen()
    findDayOnTop()
    loadMore(END_PX)
  }
  function onResize() {
    if (!atBottom || chat.current.targetSeq > 0 || follow()) markSeen()
  }

  $effect.pre(() => {
    void [chat.current.items, chat.current.hasGap, chat.current.targetSeq, chat.current.threadRoot]
    if (!log) return
    // Scroll events arrive late, so the user may have scrolled up without `onScroll` having run
    // yet. Run it now, or positioning the log after this update would undo that scroll.
    if (log.scrollTop < lastScrollTop) untrack(onScroll)
    const first = firstVisible(log)
    anchor = first && { seq: first.seq, top: topOf(first.element) }
    isInsideAnswer = !first && log.querySelector('.partial') !== null
  })
  $effect(() => {
    void [chat.current.items, chat.current.hasGap, chat.current.targetSeq, chat.current.threadRoot]
    untrack(place)
  })
  $effect(() => {
    const sizes = new ResizeObserver(onResize)
    sizes.observe(content)
    sizes.observe(log)
    const visibility = new IntersectionObserver(
      () => {
        markSeen()
        loadMore(END_PX)
      },
      { threshold: [0, 0.01] },
    )
    visibility.observe(log)
    return () => {
      sizes.disconnect()
      visibility.disconnect()
    }
  })
</script>

<svelte:document onvisibilitychange={markSeen} />

{#if dayOnTop !== undefined && (!atBottom || chat.current.highlightedSeq > 0)}
  <!-- Screen readers have the headings. -->
  <div class="corner" aria-hidden="true">
    <p class="day floating" part="day">{formatDay(dayOnTop)}</p>
  </div>
{/if}
<!-- svelte-ignore a11y_no_noninteractive_tabindex, a11y_no_noninteractive_element_interactions (what scrolls must be reached by keyboard) -->
<div
  class="log"
  part="log"
  bind:this={log}
  onscroll={onScroll}
  onkeydown={onKeydown}
  tabindex="0"
  role="log"
  aria-live="off"
  aria-label={t('log.label')}
>
  <div bind:this={content}>
    {#if chat.current.hasGap}<p class="note">
        {chat.connection.showOffline ? t('log.gapOffline') : t('log.loading')}
      </p>{/if}
    {#each chat.current.items as item (item.key)}
      <Boundary what="message">
        {#if item.kind === 'day'}<h2 class="day" part="day">{formatDay(item.at)}</h2>
        {:else if item.kind === 'unread'}<p class="new">{t('log.unread')}</p>
        {:else if item.kind === 'note'}<p
            class="note"
            part="notice"
            dir="auto"
            id={item.seq ? `message-${item.seq}` : undefined}
          >
            <CustomContent host={chat.host} message={item.message}>
              <LongText text={item.text} moreLabel={t('text.more')} />
            </CustomContent>
          </p>
        {:else}<Bubble {chat} {conversation} {item} {reply} {edit} />{/if}
      </Boundary>
    {:else}
      {#if !chat.current.hasGap}<div class="note">
          <Slot name="empty-conversation">{t('log.beginning')}</Slot>
        </div>{/if}
    {/each}
  </div>
</div>
{#if !atBottom || unread > 0}
  <div class="corner">
    <button class="icon down" onclick={showNewest}>
      <span class="sr-only">
        {unread > 0 ? t('log.toNewestUnread', { count: unread, capped }) : t('log.toNewest')}
      </span>
      {#if unread > 0}<span class="count" aria-hidden="true">
          {formatUnread({ count: unread, capped })}
        </span>{/if}<Icon name="down" />
    </button>
  </div>
{/if}

<style>
  .log {
    position: relative;
    flex: 1;
    overflow: hidden auto;
    overflow-anchor: none;
    padding: 1rem clamp(0.8rem, 4cqw, 3rem);
  }
  .log:focus-visible {
    outline-offset: -3px;
  }
  .note {
    overflow-wrap: anywhere;
  }
  h2,
  .note,
  .new {
    margin: 0.7rem auto 0.4rem;
    font-size: 0.82rem;
    font-weight: 500;
    color: var(--soft);
    text-align: center;
  }
  .day {
    width: fit-content;
    padding: 0.1rem 0.7rem;
    border-radius: 1rem;
    background: var(--raised);
    color: var(--soft);
    font-size: 0.78rem;
    font-weight: 600;
  }
  .floating {
    position: absolute;
    inset: 0.5rem 0 auto;
    z-index: 1;
    margin-inline: auto;
    box-shadow: 0 1px 4px rgb(0 0 0 / 20%);
    pointer-events: none;
  }
  .new {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    color: var(--accent);
    font-weight: 600;
  }
  .new::before,
  .new::after {
    content: '';
    flex: 1;
    border-top: 1px solid currentColor;
    opacity: 0.5;
  }
  .corner {
    position: relative;
  }
  .down {
    position: absolute;
    inset-inline-end: 1.4rem;
    bottom: 1rem;
    background: var(--panel);
    border: 1px solid var(--line);
  }
  .count {
    position: absolute;
    bottom: 85%;
    min-width: 1.4rem;
    padding: 0 0.4rem;
    border-radius: 1rem;
    background: var(--accent);
    color: var(--on-accent);
    font-size: 0.78rem;
    font-weight: 700;
  }
</style>
