// Changes that are kept for the responses that they overtook. A change is delivered once, so if its
// message is not stored yet, nothing else would correct the older copy that arrives after it.
// Those for the conversation list are in memory, like its request. Those for the outbox are stored with it.

import type { ConversationId } from './ids.js'
import {
  mayChange,
  withChange,
  withPinChange,
  type Change,
  type Conversation,
  type Message,
} from './records.js'
import type { Tables } from './tables.js'

/** For all conversations together, in memory and again in the store. The oldest are dropped. */
const CHANGES_MAX = 1_000

export class RecentChanges {
  /** Ascending within each conversation. */
  #changes: Change[] = []

  /** Ignores a change that is redelivered. */
  add(change: Change): void {
    if (
      this.#changes.some(
        (kept) => kept.conversation === change.conversation && kept.number >= change.number,
      )
    )
      return
    if (this.#changes.push(change) > CHANGES_MAX) this.#changes.shift()
  }

  /** Call this when a conversation's history is rewritten, since its numbers are then used again. */
  forget(id: ConversationId): void {
    this.#changes = this.#changes.filter((change) => change.conversation !== id)
  }

  /** Updates the pins and the last message of a listed conversation. `changes` stops before one that is missing or not about a message. */
  applyToListed(listed: Conversation): Conversation {
    let { changes, lastMessage } = listed
    for (const change of this.#of(listed.id)) {
      if (change.number <= changes || !('seq' in change.what)) continue
      if (change.number === changes + 1) changes = change.number
      lastMessage &&= replay(lastMessage, change)
      listed = withPinChange(listed, change.what)
    }
    return { ...listed, changes, lastMessage }
  }

  #of(id: ConversationId): Change[] {
    return this.#changes.filter((change) => change.conversation === id)
  }
}

/** Keeps a change whose message is not stored, if that may be a message in the outbox. */
export async function keepEarlyChange(tx: Tables, change: Change): Promise<void> {
  if (!(await sendingConversations(tx)).has(change.conversation)) return
  await tx.meta.put(
    'earlyChanges',
    [...((await tx.meta.get('earlyChanges')) ?? []), change].slice(-CHANGES_MAX),
  )
}

/** Updates a message as it was first sent. */
export async function withEarlyChanges(tx: Tables, sent: Message): Promise<Message> {
  const changes = (await tx.meta.get('earlyChanges')) ?? []
  return changes.filter((change) => change.conversation === sent.conversation).reduce(replay, sent)
}

/** Drops the changes that no message in the outbox can need, and those of a history that was `rewritten`. */
export async function pruneEarlyChanges(tx: Tables, rewritten?: ConversationId): Promise<void> {
  const changes = await tx.meta.get('earlyChanges')
  if (!changes?.length) return
  const sending = await sendingConversations(tx)
  await tx.meta.put(
    'earlyChanges',
    changes.filter(({ conversation }) => sending.has(conversation) && conversation !== rewritten),
  )
}

async function sendingConversations(tx: Tables): Promise<Set<ConversationId>> {
  return new Set(
    (await tx.outbox.getAll()).filter((item) => !item.failed).map((item) => item.conversation),
  )
}

/** A change that is older than its message is from before a restore of the cluster. */
function replay(message: Message, change: Change): Message {
  return change.at >= message.at && mayChange(change, message)
    ? withChange(message, change)
    : message
}
