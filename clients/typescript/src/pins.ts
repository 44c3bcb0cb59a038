// The observable list of a conversation's pinned messages.
//
// The conversation's list entry has the sequence numbers of the pinned messages. The messages
// themselves are loaded from history pages, as a timeline's messages are. So they are decrypted,
// kept current and available offline in the same way.

import { deriveConversationId, type Peer } from './ids.js'
import { LiveQuery } from './observable.js'
import { isControl, relationOps, withPendingOps } from './records.js'
import type { ViewSource } from './timeline.js'
import type { Loadable, PinnedMessages } from './types.js'

export function pinnedMessages(
  source: ViewSource,
  peer: Peer,
  limit: number,
): Loadable<PinnedMessages> {
  const none = { messages: [], count: 0 }
  return new LiveQuery<PinnedMessages>(source, { ...none, loading: true }, async () => {
    const me = source.userId
    if (!me) return { ...none, loading: false }
    const id = deriveConversationId(me, peer)
    const { pins, count, outbox, isCurrent, isKnown } = await source.store.history.pins(id, limit)
    if (!isCurrent) source.request({ kind: 'list', request: { kind: 'entry', id } })
    // Fetch the history page of only the first missing message. That page may also contain the next
    // missing pinned message.
    const missing = pins.find(({ message }) => !message)
    if (missing) source.request({ kind: 'fetch', conversation: id, before: missing.seq + 1 })
    const ops = [...outbox.ops, ...relationOps(outbox.messages)]
    const messages = pins
      .flatMap(({ message }) => (message ? withPendingOps(message, ops, me) : []))
      .filter((message) => !message.deleted && !isControl(message))
    return { messages, count, loading: missing !== undefined || !isKnown }
  })
}
