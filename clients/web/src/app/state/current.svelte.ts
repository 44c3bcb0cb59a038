// `chat.current`: the state of the open conversation. It holds the range of messages that is loaded
// (the window), and whatever is open on top of them, such as a menu or a dialog.

import type { Draft, Message, Peer, Timeline, TimelineSnapshot } from '@synod/sdk'
import type { Anchor } from '../../ui/gestures'
import { focusedElement } from '../../ui/root'
import type { Chat } from '../chat.svelte'
import {
  answerKey,
  timeline,
  wasSetToDisappear,
  type TimelineInput,
  type TimelineItem,
} from '../conversation/timeline'
import { t } from '../i18n'

/** The most messages rendered at a time. Distant ones are dropped and reloaded on demand. */
const SHOWN_MAX = 300
/**
 * How many of the latest streamed answers are shown at their full length. The number is limited
 * because anyone can stream, and long text is slow to lay out.
 */
const STREAMED_MAX = 3

/**
 * A request to open the menu of a message. `reply` and `edit` act on the composer of the log in
 * which the menu was opened.
 */
export interface MessageMenuRequest {
  message: Message
  anchor: Anchor
  reply(this: void, message: Message): void
  edit(this: void, message: Message): void
}

/** A dialog about one message. */
export type MessageDialog =
  | { action: 'delete' | 'report' | 'removeReaction' | 'receipts' | 'forward'; message: Message }
  | { action: 'react'; message: Message; anchor: Anchor }

export class CurrentConversation {
  /**
   * The peer of the conversation that the host application has chosen. `conversation` lags behind:
   * it refers to this conversation only once the conversation has been read from the store.
   */
  selected = $state.raw<Peer>()
  view = $state.raw<TimelineSnapshot | undefined>()
  /**
   * The `answerKey`s of the latest answers that were streamed to this conversation, whether
   * finished or not.
   */
  streamed = $state.raw<string[]>([])
  /** The seq of the first message below the "new messages" divider; 0 for none. */
  dividerSeq = $state(0)
  /** The message to scroll to; 0 for none. */
  targetSeq = $state(0)
  /** The message that the last jump led to; 0 for none. */
  highlightedSeq = $state(0)
  /** The root of the open thread; 0 for none. */
  threadRoot = $state(0)
  /** The drafts of threads, keyed by conversation and root. They last until the page closes. */
  // eslint-disable-next-line svelte/prefer-svelte-reactivity -- A draft is read when its thread opens.
  readonly threadDrafts = new Map<string, Draft>()
  /** The bar that searches this conversation is open. */
  isSearching = $state(false)
  menu = $state.raw<MessageMenuRequest>()
  dialog = $state.raw<MessageDialog>()

  readonly conversation = $derived(this.view?.conversation)
  /** The newest message is among those that are shown. */
  readonly atEnd = $derived(!this.view?.hasNewer)
  /** Messages in the visible range have yet to be fetched. */
  readonly hasGap = $derived(this.view?.loading ?? false)
  readonly items: TimelineItem[] = $derived(
    this.view ? this.itemsOf(this.view, this.dividerSeq) : [],
  )
  #opened:
    { id: string; timeline: Timeline; unsubscribe(): void; filling?: 'older' | 'full' } | undefined
  /** The element that had the focus when the conversation was selected. */
  #focusedAtSelection: Element | undefined

  constructor(private readonly chat: Chat) {}

  close(): void {
    this.#opened?.unsubscribe()
  }

  /** Opens the conversation that the host has chosen, as soon as a user is signed in. */
  select(selected: Peer | undefined): void {
    this.selected = selected
    const peer = this.chat.me ? selected : undefined
    const id = peer && this.chat.client.conversationId(peer)
    if (this.#opened?.id === id) return
    this.#opened?.unsubscribe()
    this.#opened = undefined
    this.#focusedAtSelection = focusedElement()
    this.targetSeq = this.highlightedSeq = this.dividerSeq = this.threadRoot = 0
    this.dialog = this.menu = undefined
    this.isSearching = false
    this.streamed = []
    if (!peer || !id) {
      this.view = undefined
      return
    }
    if (peer.kind === 'direct') this.chat.client.profiles.refresh(peer.name)
    const timeline = this.chat.client.timeline(peer, {
      maxMessages: SHOWN_MAX,
      start: 'unread',
      hidesDeleted: wasSetToDisappear,
    })
    const unsubscribe = timeline.subscribe((view) => {
      const started = view.partials.map(answerKey).slice(-STREAMED_MAX)
      if (started.some((key) => !this.streamed.includes(key)))
        this.streamed = [
          ...this.streamed.filter((key) => !started.includes(key)),
          ...started,
        ].slice(-STREAMED_MAX)
      this.view = view
    })
    this.#opened = { id, timeline, unsubscribe }
  }

  /**
   * Returns whether the focus has moved to another element since the conversation was selected.
   *
   * The composer can appear long after that, for example when its code comes over a slow link. By
   * then the user may be typing in the search field, and the composer must not interrupt them.
   */
  hasFocusMoved(): boolean {
    const focused = focusedElement()
    return focused !== undefined && focused !== this.#focusedAtSelection
  }

  /** Opens a conversation at a message, fetching its surroundings if needed. */
  async seek({ peer, seq }: Pick<Message, 'peer' | 'seq'>): Promise<void> {
    this.chat.show(peer)
    const opened = this.#opened
    this.targetSeq = this.highlightedSeq = seq
    this.threadRoot = 0
    const found = await opened?.timeline.jumpTo(seq)
    if (
      opened !== this.#opened ||
      this.targetSeq !== seq ||
      found?.messages.some((message) => message.seq === seq)
    )
      return
    this.targetSeq = 0
    this.chat.notices.show(t('log.messageGone'))
    this.showLatest()
  }

  /**
   * Returns the items that a message log displays, either for the conversation's window or for a
   * thread.
   */
  itemsOf(
    view: Omit<TimelineInput, 'me' | 'online' | 'dividerSeq' | 'labelOf'>,
    dividerSeq = 0,
  ): TimelineItem[] {
    return timeline({
      ...view,
      hidesChange: ({ what }) =>
        !this.chat.access.shows('notices') ||
        (!this.chat.access.shows('member-notices') &&
          ['added', 'removed', 'role'].includes(what.kind)),
      me: this.chat.me,
      online: this.chat.connection.online,
      labelOf: (user) => this.chat.labelOf(user),
      dividerSeq,
    })
  }

  loadOlder(): void {
    if (this.view?.hasOlder && !this.hasGap) void this.#opened?.timeline.loadOlder()
  }

  loadNewer(): void {
    if (this.view?.hasNewer && !this.hasGap) void this.#opened?.timeline.loadNewer()
  }

  showLatest(): void {
    void this.#opened?.timeline.jumpTo()
  }

  /**
   * Marks messages as seen. The call is ignored until a newly opened conversation has its first
   * snapshot, because until then the log still shows the previous conversation.
   */
  markSeen(first: number, last: number): number {
    return this.#opened && this.#opened.id === this.conversation?.id
      ? this.#opened.timeline.markSeen(first, last)
      : 0
  }

  /** Loads more messages when the viewport is not full. */
  fill(): void {
    const opened = this.#opened
    if (!opened) return
    if (!this.atEnd) {
      // The window does not reach the newest message. This can happen if loading older messages
      // filled the window with hidden messages and pushed the newest ones out. In that case, stop
      // loading older messages, or the window would move back and forth forever.
      if (opened.filling) opened.filling = 'full'
      this.loadNewer()
    } else if (opened.filling !== 'full' && (this.view?.messages.length ?? 0) < SHOWN_MAX) {
      opened.filling = 'older'
      this.loadOlder()
    }
  }
}
