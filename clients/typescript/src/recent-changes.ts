// Keeps changes, such as edits, that arrive before the response that carries their message.
//
// A change is delivered only once. If it arrives before its message is stored, the message may
// arrive later without the change, and nothing would correct that copy. So such changes are kept
// and applied when the message arrives.
//
// There are two such responses. A response to a conversation list request carries each
// conversation's last message. That request does not survive a reload, so the changes for it are
// kept in memory. The other is the acknowledgement of a message in the outbox. The outbox is
// stored, so the changes for it are kept in the store.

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

/**
 * The most changes that are kept for all conversations together. The limit applies separately to
 * memory and to the store. The oldest changes are dropped.
 */
const CHANGES_MAX = 1_000

export class RecentChanges {
  /** The kept changes. Those of one conversation are in ascending order of their numbers. */
  #changes: Change[] = []

  /** Keeps a change, unless it is a redelivery of one that is already kept. */
  add(change: Change): void {
    if (
      this.#changes.some(
        (kept) => kept.conversation === change.conversation && kept.number >= change.number,
      )
    )
      return
    if (this.#changes.push(change) > CHANGES_MAX) this.#changes.shift()
  }

  /**
   * Drops a conversation's changes. Call this when its history is rewritten, because its change
   * numbers are then used again.
   */
  forget(id: ConversationId): void {
    this.#changes = this.#changes.filter((change) => change.conversation !== id)
  }

  /**
   * Applies the kept changes to the pins and the last message of a conversation from the cluster's
   * list.
   *
   * It also advances `changes`, the number of the last change that the conversation reflects. That
   * counter advances over consecutive changes only. It stops before the first change that is
   * missing or that is not about a message.
   */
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

/**
 * Keeps a change to a message that is not stored yet, if that message could be one of this device's
 * messages that are still in the outbox.
 */
export async function keepEarlyChange(tx: Tables, change: Change): Promise<void> {
  if (!(await sendingConversations(tx)).has(change.conversation)) return
  await tx.meta.put(
    'earlyChanges',
    [...((await tx.meta.get('earlyChanges')) ?? []), change].slice(-CHANGES_MAX),
  )
}

/** Applies the kept changes to `sent`, which is a message as it was first sent. */
export async function withEarlyChanges(tx: Tables, sent: Message): Promise<Message> {
  const changes = (await tx.meta.get('earlyChanges')) ?? []
  return changes.filter((change) => change.conversation === sent.conversation).reduce(replay, sent)
}

/**
 * Drops the kept changes that no message in the outbox can need. Also drops those of the
 * conversation `rewritten`, whose history was rewritten.
 */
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

/**
 * Applies a change to a message, unless the change is older than the message. Such a change dates
 * from before a restore of the cluster, when another message had this seq.
 */
function replay(message: Message, change: Change): Message {
  return change.at >= message.at && mayChange(change, message)
    ? withChange(message, change)
    : message
}
