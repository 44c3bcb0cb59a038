// Tracks how far the user has read in one timeline.
//
// This position can be ahead of the stored read cursor, for two reasons. It skips over messages
// that do not count as unread, and the reports that advance the stored cursor are rate-limited.

import { isUnread, type Conversation, type Message } from './records.js'

/** Minimum interval between reports. Each one costs a write on the device and one in the cluster. */
const REPORT_INTERVAL_MS = 250

export class ReadPosition {
  /** The read position. No message up to and including this seq is unread. */
  seq = 0
  #seen = 0
  #timer: ReturnType<typeof setTimeout> | undefined

  /**
   * `next` returns the `seq` that follows the given one in the timeline. That is not always
   * `seq + 1`, because the timeline leaves out runs of hidden messages, such as edits and
   * reactions.
   */
  constructor(
    private readonly report: (seq: number) => void,
    private readonly next: (seq: number) => number,
  ) {}

  /**
   * Updates the position from the stored conversation, and advances it over those `messages` that
   * do not count as unread. `messages` must be in ascending order.
   */
  update(conversation: Conversation, messages: Message[], me: string): void {
    const { read, first, last, unread, unreadCapped, noUnreadUpTo = 0 } = conversation
    // Limit the position to the last message. After the cluster is restored from a backup, a
    // conversation can have fewer messages than before.
    this.#seen = Math.min(this.#seen, last)
    this.seq =
      unread === 0 && !unreadCapped
        ? last
        : Math.min(last, Math.max(this.seq, read, noUnreadUpTo, first - 1))
    this.#advance(messages, (message) => !isUnread(conversation, message, me))
  }

  /**
   * Records that the user has seen the messages from `first` to `last`. If no earlier message is
   * still unread, advances the read position past them and reports the new position.
   */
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

  /**
   * Advances the position while `canPass` allows it. It stops at a gap in `messages`, because the
   * missing messages may be unread.
   */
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
