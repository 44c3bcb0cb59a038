// The read confirmations that the node has not answered yet.
//
// Reading removes a user's mark that a conversation is unread, and a node may hold a confirmation back for
// 200 ms to store it with others. If a user reads a conversation and marks it at once, the request that
// marks it must therefore wait for the answer, or the late confirmation would remove the new mark.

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

  /** The connection has ended, so no answer will come. */
  onClosed(): void {
    for (const tag of [...this.#byTag.keys()]) this.onAnswered(tag)
  }

  /** Resolves when the confirmations of a conversation that have been sent so far are answered. */
  async answered(conversation: ConversationId): Promise<void> {
    const reads = [...this.#byTag.values()].filter((read) => read.conversation === conversation)
    await Promise.all(reads.map(({ waiting }) => new Promise<void>((done) => waiting.push(done))))
  }
}
