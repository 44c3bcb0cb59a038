// The observable view of one thread. No request lists a thread, so the view fetches the history
// after the root that the store lacks, a bounded number of pages at a time.

import { invalid } from './errors.js'
import { deriveConversationId, type Peer } from './ids.js'
import { LiveQuery } from './observable.js'
import { isControl, newConversation, relationOps, toPending, withPendingOps, type Conversation } from './records.js'
import type { ViewSource } from './timeline.js'
import type { Thread, ThreadSnapshot } from './types.js'
import { HISTORY_PAGE_SIZE } from './wire.js'

/** Pages that are fetched at first, and by each `loadMore`. */
const PAGES_PER_LOAD = 20

export function thread(source: ViewSource, peer: Peer, root: number): Thread {
  if (!Number.isSafeInteger(root) || root < 1) throw invalid('root', 'must be the seq of a message')
  /** The store has every message from the root up to, but not including, `next`. `change` is the last one that a channel skipped. */
  let checked = { next: root, change: 0 }
  /** The `before` of each page that was requested since the last `loadMore`. */
  const requested = new Set<number>()

  /** Returns the `before` of the oldest page that is missing, or 0. */
  async function nextPage({ id, first, last, left, skipped }: Conversation): Promise<number> {
    const change = skipped?.change ?? 0
    if (change !== checked.change || checked.next > last + 1) checked = { next: root, change } // The stored messages were discarded.
    const gap = await source.store.firstGap(id, Math.max(checked.next, first), last + 1)
    checked.next = gap?.first ?? Math.max(root, last + 1)
    return gap && !left ? Math.min(gap.last + 1, gap.first + HISTORY_PAGE_SIZE) : 0
  }

  const empty = (loading: boolean): ThreadSnapshot => ({
    conversation: newConversation(deriveConversationId(source.userId ?? '', peer), peer),
    root: undefined, replies: [], pending: [], loading, hasMore: false,
  })

  async function read(): Promise<ThreadSnapshot> {
    const { store, userId: me } = source
    if (!me) return empty(false)
    const id = deriveConversationId(me, peer)
    const conversation = (await store.conversation(id)) ?? newConversation(id, peer)
    const before = await nextPage(conversation)
    const isFetching = before > 0 && (requested.has(before) || requested.size < PAGES_PER_LOAD)
    if (isFetching) {
      requested.add(before)
      source.request({ kind: 'fetch', conversation: id, before })
    }
    const { rootMessage, replies, outbox, isListSynced } = await store.thread(id, root)
    const ops = [...outbox.ops, ...relationOps(outbox.messages)]
    const isStored = (messageId: string) => replies.some((reply) => reply.messageId === messageId && reply.sender === me)
    return {
      conversation, loading: isFetching || !isListSynced, hasMore: before > 0 && !isFetching,
      // The sender of an encrypted reply can name a relation or a handshake as its root.
      root: rootMessage && !isControl(rootMessage) ? withPendingOps(rootMessage, ops, me) : undefined,
      replies: replies.map((reply) => withPendingOps(reply, ops, me)),
      pending: outbox.messages.filter((message) => message.conversation === id && message.thread === root && !isStored(message.id)).map(toPending),
    }
  }

  const { subscribe, getSnapshot, load } = new LiveQuery(source, empty(true), read)
  return {
    subscribe, getSnapshot, load,
    loadMore() {
      requested.clear()
      return load()
    },
  }
}
