// How far the user has read in one timeline. It runs ahead of the stored read cursor: it passes
// messages that are not unread, and it reports what was seen at a bounded rate.

import { isUnread, type Conversation, type Message } from './records.js'

/** Minimum interval between reports. Each one costs a write on the device and one in the cluster. */
const REPORT_INTERVAL_MS = 250

export class ReadPosition {
  /** No message up to here is unread. */
  seq = 0
  #seen = 0
  #timer: ReturnType<typeof setTimeout> | undefined

  /** `next` returns the `seq` that follows one in the timeline, which leaves out runs of hidden messages. */
  constructor(
    private readonly report: (seq: number) => void,
    private readonly next: (seq: number) => number,
  ) {}

  /** Follows the stored conversation, and passes those of the ascending `messages` that are not unread. */
  update(conversation: Conversation, messages: Message[], me: string): void {
    const { read, first, last, unread, unreadCapped, noUnreadUpTo = 0 } = conversation
    // A restored cluster can have fewer messages than before.
    this.#seen = Math.min(this.#seen, last)
    this.seq =
      unread === 0 && !unreadCapped
        ? last
        : Math.min(last, Math.max(this.seq, read, noUnreadUpTo, first - 1))
    this.#advance(messages, (message) => !isUnread(conversation, message, me))
  }

  /** Passes the messages from `first` to `last`, unless an earlier one is unread, and reports the new position. */
  markSeen(
    conversation: Conversation,
    messages: Message[],
    me: string,
    first: number,
    last: number,
  ): void {
    this.#advance(
      messages,
      (message) =>
        (first <= message.seq && message.seq <= last) || !isUnread(conversation, message, me),
    )
    if (this.seq <= Math.max(this.#seen, conversation.read)) return
    this.#seen = this.seq
    if (this.#timer === undefined) this.#reportSeen()
  }

  /** Stops at a gap, which may hold unread messages. */
  #advance(messages: Message[], canPass: (message: Message) => boolean): void {
    for (const message of messages)
      if (message.seq === this.next(this.seq) && canPass(message)) this.seq = message.seq
  }

  #reportSeen(): void {
    const reported = this.#seen
    this.report(reported)
    this.#timer = setTimeout(() => {
      this.#timer = undefined
      if (this.#seen > reported) this.#reportSeen()
    }, REPORT_INTERVAL_MS)
  }
}
