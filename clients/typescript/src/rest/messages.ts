// Fetches pages of messages and converts them to the store's records, and sends partial messages.

import { boundCount, boundId, boundMessage } from '../bounds.js'
import { checkDerivedId, type ConversationId, type Peer } from '../ids.js'
import type { LinkPreview } from '../link-preview.js'
import { sanitizeMentions } from '../mentions.js'
import { toAttachments, withOwnPeer, type Message } from '../records.js'
import type { Narrowed, Schemas } from '../routes.js'
import type { ThreadPage, ThreadPageOptions } from '../types.js'
import type { Requests } from './requests.js'
import { route } from './transport.js'

const HISTORY_PAGE_MAX = 100
const SEARCH_PAGE_SIZE = 50

export class MessageApi {
  constructor(private readonly requests: Requests) {}

  /**
   * Searches messages in the cluster.
   *
   * In the result, `next` is the value to pass as `before` for the next page, and `unavailable`
   * lists the conversations that were not searched. If `isIndexing` is true, older messages were
   * not searched.
   */
  async search(
    words: string,
    me: string,
    before = '',
    conversation?: ConversationId,
  ): Promise<{
    messages: Message[]
    next: string | null
    unavailable: string[]
    isIndexing: boolean
  }> {
    const query = { limit: SEARCH_PAGE_SIZE, q: words, before: before || undefined }
    const request = conversation
      ? route('get', '/v1/conversations/{conversation}/search', { path: { conversation }, query })
      : route('get', '/v1/search', { query })
    return this.requests.read(request, (page) => ({
      messages: toMessages(page, me, conversation),
      next: typeof page.next_before === 'string' ? page.next_before : null,
      unavailable: page.unavailable?.map(boundId) ?? [],
      isIndexing: page.incomplete,
    }))
  }

  /** Returns a page of messages before or around an existing one. Encrypted messages have no content. */
  async history(
    id: string,
    anchor: { before: number } | { around: number },
    me: string,
  ): Promise<Message[]> {
    const query = {
      limit: HISTORY_PAGE_MAX,
      before_id: 'before' in anchor ? `${id}-${anchor.before}` : undefined,
      around_id: 'around' in anchor ? `${id}-${anchor.around}` : undefined,
    }
    return this.requests.read(
      route('get', '/v1/conversations/{conversation}/messages', {
        path: { conversation: id },
        query,
      }),
      (page) => toMessages(page, me, id),
    )
  }

  /**
   * Returns a page of a thread. A thread starts with its root message. The result's `next` is the
   * value to pass as `after` for the next page.
   */
  async thread(
    id: string,
    root: number,
    { after, limit = HISTORY_PAGE_MAX }: ThreadPageOptions,
    me: string,
  ): Promise<ThreadPage> {
    const request = route('get', '/v1/messages/{id}/replies', {
      path: { id: `${id}-${root}` },
      query: { limit, after_id: after ? `${id}-${after}` : undefined },
    })
    return this.requests.read(request, (page) => ({
      messages: toMessages(page, me, id),
      next: boundCount(Number(page.next_after_id?.split('-')[1])) || null,
    }))
  }

  sendPartial(to: Peer, messageId: string, messageText: string): Promise<void> {
    const body = { ...toRecipient(to), messageId, messageText }
    return this.requests.call('post', '/v1/messages/partial', { body })
  }

  withdrawPartial(to: Peer, messageId: string): Promise<void> {
    const query = { ...toRecipient(to), messageId }
    return this.requests.call('delete', '/v1/messages/partial', { query })
  }
}

function toRecipient({ kind, name }: Peer): { groupId?: string; receiverId?: string } {
  return kind === 'group' ? { groupId: name } : { receiverId: name }
}

/**
 * Converts a message from its JSON form. Throws if the message does not belong to a conversation of
 * the user `me`. If the request named a conversation, pass it as `expected`, and the message must
 * then belong to that conversation.
 */
export function toMessage(
  from: Schemas['Message'],
  me: string,
  expected = from.conversationId,
): Message {
  if (from.conversationId !== expected) throw new RangeError('a message is of another conversation')
  const message = withOwnPeer(
    boundMessage({
      conversation: from.conversationId,
      seq: from.sequence,
      sender: from.senderId,
      peer: from.groupId
        ? { kind: 'group', name: from.groupId }
        : { kind: 'direct', name: from.receiverId ?? '' },
      messageId: from.messageId,
      at: Date.parse(from.serverTimestamp),
      text: from.messageText,
      uris: from.attachmentURI,
      attachments: from.attachments
        ? toAttachments(from.attachments satisfies { uri: string }[])
        : undefined,
      custom: from.custom,
      system: from.system,
      mentions: sanitizeMentions(from.mentions),
      ...(from.mentionAll && !from.sealed && { mentionAll: true }),
      ...(from.linkPreview &&
        !from.sealed && {
          linkPreview: from.linkPreview satisfies Narrowed<Schemas['LinkPreview'], LinkPreview>,
        }),
      thread: Number(from.threadId?.split('-')[1]) || undefined,
      replyCount: from.replyCount,
      replyTo: Number(from.replyTo?.split('-')[1] ?? 0),
      edits: from.edited ? 1 : 0,
      deleted: from.deleted ?? false,
      reactions: (from.reactions ?? []).map(({ userId, reaction }) => ({
        user: userId,
        text: reaction,
      })),
      chain: '',
      ...(from.sealed
        ? {
            encryption: !from.sealed.handshake
              ? ('before' as const)
              : Number(from.sealed.epoch) === 0
                ? ('beginning' as const)
                : ('keys' as const),
          }
        : {}),
      ...(from.sealed && {
        text: '',
        custom: undefined,
        system: undefined,
        uris: [],
        attachments: undefined,
        mentions: undefined,
        reactions: [],
        silent: from.sealed.silent,
      }),
    }),
    me,
  )
  checkDerivedId(message.conversation, me, message.peer)
  return message
}

function toMessages(
  { messages }: { messages: Schemas['MessageBatch'][] },
  me: string,
  expected?: ConversationId,
): Message[] {
  return messages
    .flatMap(({ payload }) => payload)
    .map((message) => toMessage(message, me, expected))
}
