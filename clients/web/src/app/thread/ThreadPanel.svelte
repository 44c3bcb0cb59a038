<!--
  One thread with its own composer: beside the conversation on a wide screen, and in its place on a
  narrow one. It marks nothing as read, because its replies are not consecutive in the conversation.
-->
<script lang="ts">
  import { onMount, tick, untrack } from 'svelte'
  import type { Conversation, Message } from '@synod/sdk'
  import LongText from '../../ui/LongText.svelte'
  import Boundary from '../common/Boundary.svelte'
  import Bubble from '../message/Bubble.svelte'
  import type { Chat } from '../chat.svelte'
  import Composer from '../composer/Composer.svelte'
  import CustomContent from '../message/CustomContent.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { formatDay } from '../format'
  import { t } from '../i18n'
  import { onEscape } from '../../ui/escape'
  import { rootOf } from '../../ui/root'

  const { chat, conversation, root }: { chat: Chat; conversation: Conversation; root: number } =
    $props()
  /**
   * The log scrolls to new replies automatically while it is scrolled to within this distance of
   * its end.
   */
  const END_PX = 60

  const thread = untrack(() => chat.client.thread(conversation.peer, root))
  const titleId = $props.id()
  let view = $state.raw(thread.getSnapshot())
  let replying = $state.raw<Message | undefined>()
  let editing = $state.raw<Message | undefined>()
  let composer = $state<Composer>()
  let panel: HTMLElement
  let log: HTMLElement
  let content: HTMLElement
  let atBottom = true
  const items = $derived(
    chat.current.itemsOf({
      ...view,
      messages: view.root ? [view.root, ...view.replies] : view.replies,
      changes: [],
      partials: [],
      hasNewer: false,
    }),
  )

  function reply(message: Message) {
    editing = undefined
    replying = message
    composer?.focus()
  }
  function edit(message: Message) {
    editing = message
    composer?.focus()
  }
  function toEnd() {
    atBottom = true
    log.scrollTop = log.scrollHeight
  }
  async function close() {
    const tree = rootOf(panel)
    const id = `message-${root}`
    chat.current.threadRoot = 0
    await tick()
    tree.getElementById(id)?.focus({ preventScroll: true })
  }
  /**
   * Handles Escape. It cancels an edit or a reply if one is in progress, and otherwise closes the
   * panel.
   */
  function dismiss() {
    if (editing) editing = undefined
    else if (replying) replying = undefined
    else void close()
  }

  onMount(() => {
    if (!panel.contains(rootOf(panel).activeElement) && chat.host.mayTakeFocus()) log.focus()
    const sizes = new ResizeObserver(() => {
      if (atBottom && log) toEnd()
    })
    sizes.observe(content)
    sizes.observe(log)
    const unsubscribe = thread.subscribe((next) => {
      view = next
    })
    return () => {
      sizes.disconnect()
      unsubscribe()
    }
  })
</script>

<section
  class="thread"
  bind:this={panel}
  part="thread"
  {@attach onEscape(dismiss)}
  aria-labelledby={titleId}
>
  <header>
    <div>
      <h1 id={titleId}>{t('thread.title')}</h1>
      <p class="cut small soft"><bdi>{chat.titles.of(conversation)}</bdi></p>
    </div>
    <button class="icon" onclick={close} aria-label={t('thread.close')}>
      <Icon name="close" />
    </button>
  </header>
  <!-- svelte-ignore a11y_no_noninteractive_tabindex (what scrolls must be reached by keyboard) -->
  <div
    class="log"
    bind:this={log}
    tabindex="0"
    role="log"
    aria-live="off"
    aria-label={t('thread.log')}
    onscroll={() => {
      if (log) atBottom = log.scrollHeight - log.scrollTop - log.clientHeight < END_PX
    }}
  >
    <div bind:this={content}>
      {#if !view.root && !view.loading}<p class="note">{t('thread.rootGone')}</p>{/if}
      {#each items as item (item.key)}
        <Boundary what="message">
          {#if item.kind === 'day'}<h2 class="note">{formatDay(item.at)}</h2>
          {:else if item.kind === 'note'}<p class="note" dir="auto">
              <CustomContent host={chat.host} message={item.message}>
                <LongText text={item.text} moreLabel={t('text.more')} />
              </CustomContent>
            </p>
          {:else if item.kind === 'message' || item.kind === 'waiting'}
            <Bubble {chat} {conversation} {item} {reply} {edit} inThread />
            {#if item.message === view.root}<p class="note count">
                {t('thread.replies', { count: view.replies.length })}
              </p>{/if}
          {/if}
        </Boundary>
      {/each}
      {#if view.loading}
        <p class="note">{chat.connection.showOffline ? t('thread.offline') : t('log.loading')}</p>
      {:else if view.hasMore}
        <p class="note">
          <button onclick={() => thread.loadMore()}>{t('thread.loadMore')}</button>
        </p>
      {/if}
    </div>
  </div>
  {#if chat.notices.text}<p class="note problem notice" role="alert">{chat.notices.text}</p>{/if}
  {#if chat.access.canWrite(conversation)}
    <Composer
      bind:this={composer}
      {chat}
      {conversation}
      thread={root}
      bind:replying
      bind:editing
      messages={view.root ? [view.root, ...view.replies] : view.replies}
      sent={toEnd}
    />
  {/if}
</section>

<style>
  .thread {
    position: relative;
    grid-area: 1 / 2;
    display: flex;
    flex-direction: column;
    width: clamp(21rem, 30cqw, 30rem);
    min-height: 0;
    border-inline-start: 1px solid var(--line);
    background: var(--paper);
  }
  header {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    min-height: 4.1rem;
    padding: 0.6rem 0.8rem;
    padding-inline-start: 1.1rem;
    border-bottom: 1px solid var(--line);
    background: var(--panel);
  }
  header div {
    flex: 1;
    min-width: 0;
  }
  h1 {
    font-size: 1.05rem;
  }
  .log {
    position: relative;
    flex: 1;
    overflow: hidden auto;
    padding: 0 0.8rem 1rem;
  }
  .log:focus-visible {
    outline-offset: -3px;
  }
  .thread > :global(form) {
    padding-inline: 0.6rem;
  }
  .note {
    margin: 1rem auto 0.6rem;
    font-size: 0.82rem;
    font-weight: 500;
    color: var(--soft);
    text-align: center;
    overflow-wrap: anywhere;
  }
  .note button {
    color: var(--accent);
    font-weight: 600;
  }
  .count {
    display: flex;
    align-items: center;
    gap: 0.8rem;
  }
  .count::before,
  .count::after {
    content: '';
    flex: 1;
    border-top: 1px solid var(--line);
  }
  .notice {
    display: none;
  }
  @container (max-width: 66em) {
    .thread {
      grid-area: 1 / 1;
      width: auto;
      min-width: 0;
      border: 0;
    }
    /* Unlike `display: none`, this keeps the conversation's scroll position. */
    :global(section:has(~ .thread)) {
      grid-area: 1 / 1;
      visibility: hidden;
    }
    .notice {
      display: block;
    }
  }
</style>
