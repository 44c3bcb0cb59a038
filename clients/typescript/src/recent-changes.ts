// The newest changes, kept in memory for the responses that they overtook. A change is delivered once,
// so if its message is not stored yet, nothing else would correct the older copy that arrives after it.

import type { ConversationId } from './ids.js'
import { mayChange, withChange, type Change, type Conversation, type Message } from './records.js'

/** For all conversations together. It has to cover the time of one request. */
const CHANGES_MAX = 1_000

export class RecentChanges {
  /** Ascending within each conversation. */
  #changes: Change[] = []

  /** Ignores a change that is redelivered. */
  add(change: Change): void {
    if (this.#changes.some((kept) => kept.conversation === change.conversation && kept.number >= change.number)) return
    if (this.#changes.push(change) > CHANGES_MAX) this.#changes.shift()
  }

  /** Call this when a conversation's history is rewritten, since its numbers are then used again. */
  forget(id: ConversationId): void { this.#changes = this.#changes.filter((change) => change.conversation !== id) }

  /** Updates a message as it was first sent. */
  applyToSent(sent: Message): Message { return this.#of(sent.conversation).reduce(replay, sent) }

  /** Advances an entry of the conversation list, up to the first change that is missing or not about a message. */
  applyToListed(listed: Conversation): Conversation {
    let { changes, lastMessage } = listed
    for (const change of this.#of(listed.id)) {
      if (change.number !== changes + 1 || !('seq' in change.what)) continue
      changes = change.number
      lastMessage &&= replay(lastMessage, change)
    }
    return { ...listed, changes, lastMessage }
  }

  #of(id: ConversationId): Change[] { return this.#changes.filter((change) => change.conversation === id) }
}

/** A change that is older than its message is from before the cluster was restored. */
function replay(message: Message, change: Change): Message {
  return change.at >= message.at && mayChange(change, message) ? withChange(message, change) : message
}
