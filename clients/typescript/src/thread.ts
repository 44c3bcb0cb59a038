// The observable view of one thread.
//
// The view asks the cluster to list the thread's replies. For the replies that the store lacks, it
// then fetches the history pages that contain them, a bounded number at a time. The cluster cannot
// list a thread of an encrypted conversation, so in that case the view fetches every page after the
// root.
//
// The cluster's listing includes copies of the replies, but they are not stored. Only history pages
// are ordered relative to edits and deletions, so a copy from the listing could be outdated.

import { invalid } from './errors.js'
import { deriveConversationId, type ConversationId, type Peer } from './ids.js'
import { LiveQuery } from './observable.js'
import {
  isControl,
  newConversation,
  relationOps,
  toPending,
  withPendingOps,
  type Conversation,
} from './records.js'
import type { MessageApi } from './rest/messages.js'
import type { Store } from './store.js'
import { REPLIES_MAX } from './thread-index.js'
import type { ViewSource } from './timeline.js'
import type { Thread, ThreadPage, ThreadPageOptions, ThreadSnapshot } from './types.js'
import { HISTORY_PAGE_SIZE } from './wire.js'

/** The most history pages that are fetched when the view opens, and for each `loadMore`. */
const PAGES_PER_LOAD = 20
/** The most requests for the list of one thread. */
const LIST_PAGES_MAX = 100

/**
 * Asks the cluster for a page of a thread. Nothing authenticates the response, so in an encrypted
 * conversation any plaintext is removed from it.
 */
export async function listThread(
  store: Store,
  api: Pick<MessageApi, 'thread'>,
  me: string,
  id: ConversationId,
  root: number,
  options: ThreadPageOptions,
): Promise<ThreadPage> {
  const page = await api.thread(id, root, options, me)
  const row = await store.conversations.get(id)
  if (!row?.encrypted && !row?.encryptionRequested) return page
  return {
    ...page,
    messages: page.messages.filter(({ encryption, deleted }) => encryption || deleted),
  }
}

export function thread(source: ViewSource, peer: Peer, root: number): Thread {
  if (!Number.isSafeInteger(root) || root < 1) throw invalid('root', 'must be the seq of a message')
  /**
   * How far the store is known to be complete: it has every reply from the root up to, but not
   * including, the seq `next`.
   *
   * `change` is the conversation's `skipped.change` at the time of that check. If that value
   * changes, a channel's head has discarded the stored messages, and the check must be repeated.
   */
  let checked = { next: root, change: 0 }
  /**
   * The history pages that were requested since the last `loadMore`. Each is identified by its
   * `before`, the seq before which it ends.
   */
  const requested = new Set<number>()
  /**
   * The cluster's listing of the thread.
   *
   * `missing` has the seqs of the root and of the listed replies that the store may lack. Up to the
   * seq `upTo`, only those messages need to be fetched.
   */
  let listed: { missing: number[]; upTo: number } | 'unasked' | 'pending' | 'unavailable' =
    'unasked'

  async function list({ id, last }: Conversation): Promise<void> {
    const seqs: number[] = []
    let after: number | null = null
    for (let pages = 0; pages === 0 || (after !== null && pages < LIST_PAGES_MAX); pages += 1) {
      const page: ThreadPage = await source.listThread(id, root, after)
      seqs.push(...page.messages.map(({ seq }) => seq).filter((seq) => seq !== root))
      after = page.next
    }
    listed = { missing: [root, ...seqs.slice(-REPLIES_MAX)], upTo: after ?? last }
  }

  /**
   * Finds the oldest history page that the thread needs and the store lacks. Returns the seq before
   * which that page ends, or 0 if no page is missing.
   */
  async function nextPage(conversation: Conversation): Promise<number> {
    const { id, first, last, left, skipped, encrypted } = conversation
    const change = skipped?.change ?? 0
    if (change !== checked.change || checked.next > last + 1) {
      // The stored messages have been discarded since the last check, so start again from the root.
      checked = { next: root, change }
      if (listed !== 'pending') listed = 'unasked'
    }
    if (typeof listed === 'object' && !left) {
      const { missing, upTo } = listed
      for (let seq; (seq = missing[0]) !== undefined; missing.shift()) {
        if (seq >= first && seq <= last && (await source.store.history.firstGap(id, seq, seq + 1)))
          return Math.min(last + 1, seq + HISTORY_PAGE_SIZE)
      }
      checked.next = Math.max(checked.next, Math.min(upTo, last) + 1)
    }
    const gap = await source.store.history.firstGap(id, Math.max(checked.next, first), last + 1)
    checked.next = gap?.first ?? Math.max(root, last + 1)
    if (!gap || left) return 0
    if (listed === 'unasked' && !encrypted && last - gap.first >= HISTORY_PAGE_SIZE) {
      listed = 'pending'
      // If the cluster cannot list the thread, do not report an error. The view then fetches every
      // history page after the root, which gives the same result.
      void list(conversation)
        .catch(() => {
          listed = 'unavailable'
        })
        .then(refresh)
    }
    return Math.min(gap.last + 1, gap.first + HISTORY_PAGE_SIZE)
  }

  const empty = (loading: boolean): ThreadSnapshot => ({
    conversation: newConversation(deriveConversationId(source.userId ?? '', peer), peer),
    root: undefined,
    replies: [],
    pending: [],
    loading,
    hasMore: false,
  })

  async function read(): Promise<ThreadSnapshot> {
    const { store, userId: me } = source
    if (!me) return empty(false)
    const id = deriveConversationId(me, peer)
    const conversation = (await store.conversations.get(id)) ?? newConversation(id, peer)
    const before = await nextPage(conversation)
    const isFetching = before > 0 && (requested.has(before) || requested.size < PAGES_PER_LOAD)
    if (isFetching && listed !== 'pending') {
      requested.add(before)
      source.request({ kind: 'fetch', conversation: id, before })
    }
    const { rootMessage, replies, outbox, isCurrent, isKnown } = await store.history.thread(
      id,
      root,
    )
    if (!isCurrent) source.request({ kind: 'list', request: { kind: 'entry', id } })
    const ops = [...outbox.ops, ...relationOps(outbox.messages)]
    const isStored = (messageId: string) =>
      replies.some((reply) => reply.messageId === messageId && reply.sender === me)
    return {
      conversation,
      loading: isFetching || !isKnown,
      hasMore: before > 0 && !isFetching,
      // Do not show a root that is an encrypted edit or reaction, or a handshake. Nothing keeps the
      // sender of an encrypted reply from naming such a message as the root.
      root:
        rootMessage && !isControl(rootMessage) ? withPendingOps(rootMessage, ops, me) : undefined,
      replies: replies.map((reply) => withPendingOps(reply, ops, me)),
      pending: outbox.messages
        .filter(
          (message) =>
            message.conversation === id && message.thread === root && !isStored(message.id),
        )
        .map(toPending),
    }
  }

  const { subscribe, getSnapshot, load, refresh } = new LiveQuery(source, empty(true), read)
  return {
    subscribe,
    getSnapshot,
    load,
    loadMore() {
      requested.clear()
      return load()
    },
  }
}
