// Tracks the read confirmations that the node has not answered yet.
//
// A user can mark a conversation as unread, and a read confirmation removes that mark. A node may
// hold a confirmation back for 200 ms to store it with others. So if a user reads a conversation
// and marks it as unread at once, the late confirmation could remove the new mark. To prevent this,
// the request that sets the mark waits until the confirmation is answered.

import type { ConversationId } from '../ids.js'

interface Unanswered {
  conversation: ConversationId
  waiting: (() => void)[]
}

export class UnansweredReads {
  readonly #byTag = new Map<number, Unanswered>()

  onSent(tag: number, conversation: ConversationId): void {
    this.#byTag.set(tag, { conversation, waiting: [] })
  }

  onAnswered(tag: number): void {
    this.#byTag.get(tag)?.waiting.forEach((resolve) => resolve())
    this.#byTag.delete(tag)
  }

  /**
   * Stops waiting for all unanswered read confirmations. Their connection has ended, so no answer
   * will come.
   */
  onClosed(): void {
    for (const tag of [...this.#byTag.keys()]) this.onAnswered(tag)
  }

  /** Resolves when the confirmations of a conversation that have been sent so far are answered. */
  async answered(conversation: ConversationId): Promise<void> {
    const reads = [...this.#byTag.values()].filter((read) => read.conversation === conversation)
    await Promise.all(reads.map(({ waiting }) => new Promise<void>((done) => waiting.push(done))))
  }
}
