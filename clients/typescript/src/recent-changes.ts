// Keeps changes, such as edits, that arrive before the response that carries their message.
//
// A change is delivered only once. If it arrives before its message is stored, the message may
// arrive later without the change, and nothing would correct that copy. So such changes are kept
// and applied when the message arrives.
//
// Two kinds of response carry a message:
// - The response to a conversation list request has each conversation's last message. Such a
//   request does not survive a reload, so the changes to these messages are kept in memory.
// - The acknowledgement of a message in the outbox. The outbox is stored, so the changes to these
//   messages are kept in the store.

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
   * Takes a conversation from the cluster's list, and applies the recent changes that it does not
   * reflect yet to its pins and its last message.
   *
   * This also advances `changes`, the number of the last change that the conversation reflects. The
   * number advances over consecutive changes only: it stops before the first change that is missing
   * or that is not about a message.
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
 * Keeps a change whose target message is not stored yet, so that it can be applied later. The
 * change is kept only if its target could be one of this device's own messages that are still in
 * the outbox.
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
 * Removes the stored early changes that are no longer needed.
 *
 * A change is kept only if its conversation still has a message in the outbox that has not failed.
 * If `rewritten` is given, that conversation's history was rewritten, and all its changes are
 * removed too.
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
 * Applies a change to a message, unless the change is older than the message. An older change was
 * made before the cluster was restored, and refers to a different message that had the same seq at
 * that time.
 */
function replay(message: Message, change: Change): Message {
  return change.at >= message.at && mayChange(change, message)
    ? withChange(message, change)
    : message
}
