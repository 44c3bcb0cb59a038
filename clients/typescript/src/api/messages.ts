// `client.messages`: what can be done with a message besides sending it.

import { invalid, localProblem, SIGNED_OUT, SynodError } from '../errors.js'
import type { Files } from '../files/files.js'
import { forwardedContent, type ForwardOptions } from '../forward.js'
import { checkPeer, generateId, type Peer } from '../ids.js'
import { checkLinkPreview, toThumbnail, type LinkPreview } from '../link-preview.js'
import { checkMentions } from '../mentions.js'
import { pinnedMessages } from '../pins.js'
import { PINS_MAX, wasEncrypted, type Message, type MessageOpKind } from '../records.js'
import { throwIfAborted } from '../runtime.js'
import { search } from '../search.js'
import { listThread } from '../thread.js'
import type {
  Loadable,
  MessageReceipts,
  MessageUpdate,
  PartialMessage,
  PinnedMessages,
  SearchOptions,
  SearchResult,
  ThreadPage,
  ThreadPageOptions,
} from '../types.js'
import type { ClientContext, MessageRef } from './context.js'
import { copyCustom, refuseIfRequestEnded } from './outgoing.js'

const DISCARDED = localProblem('discarded', 'The message was discarded before it was sent.')

const URL_WOULD_BE_REVEALED = localProblem(
  'encrypted_only',
  'The node would learn a link of an encrypted conversation. Ask the user, then pass `revealUrl`.',
)

/** Changes, pins, forwards, searches and reports messages. `client.send` sends one, and `client.timeline` shows them. */
export class Messages {
  /** @internal */
  constructor(
    private readonly context: ClientContext,
    private readonly files: Files,
  ) {}

  /**
   * Replaces the text of one of this user's messages. Like `delete`, `react` and `pin`, the call is
   * queued, and resolves when the cluster has acknowledged it.
   */
  edit(message: MessageRef, text: string): Promise<void> {
    return this.#change(message, 'edit', text)
  }

  /**
   * Deletes a message for all members. Users can delete their own messages, and a group's owners
   * and admins can delete any.
   */
  delete(message: MessageRef): Promise<void> {
    return this.#change(message, 'delete', '')
  }

  /** Sets this user's one reaction to a message; `null` removes it. */
  react(message: MessageRef, reaction: string | null): Promise<void> {
    return this.#change(message, 'react', reaction ?? '')
  }

  /**
   * Pins a message for all members. Needs the capability `pin`.
   *
   * Rejects with `too_many_pins` if the conversation already has `PINS_MAX` pinned messages. In an
   * encrypted conversation, the cluster learns which message is pinned, but not its content.
   */
  pin(message: MessageRef): Promise<void> {
    return this.#change(message, 'pin', '')
  }
  unpin(message: MessageRef): Promise<void> {
    return this.#change(message, 'unpin', '')
  }

  /** Returns a view of the newest `limit` pinned messages of a conversation. It fetches those that are not stored. */
  pins(peer: Peer, { limit = PINS_MAX }: { limit?: number } = {}): Loadable<PinnedMessages> {
    return pinnedMessages(this.context.source, checkPeer(peer), limit)
  }

  /**
   * Asks the cluster to fetch a page, and returns a preview of it for `SendOptions.linkPreview`. The node and
   * the linked site learn the URL. So in an encrypted conversation this rejects with `encrypted_only`, unless
   * the user has asked for a preview and you pass `revealUrl`.
   *
   * Rejects with `not_allowed` unless `policies.linkPreviews` is set, with `target_not_allowed` for a private
   * address, and with `not_found` if the page cannot be fetched.
   */
  async previewLink(to: Peer, url: string, { revealUrl = false } = {}): Promise<LinkPreview> {
    const { store, rest, entries } = this.context
    const id = this.context.conversationId(to)
    if (!revealUrl) {
      // Fetch the conversation's list entry if it is missing, because that is what says whether the
      // conversation is encrypted.
      if (!(await store.conversations.get(id))?.listed) await entries.fetch(id)
      const row = await store.conversations.get(id)
      if (row && (wasEncrypted(row) || row.encryptionRequested))
        throw new SynodError(URL_WOULD_BE_REVEALED)
    }
    const page = await rest.call('post', '/v1/link-previews', { body: { url } })
    return checkLinkPreview({ ...page, url, image: await toThumbnail(page.image) })!
  }

  /**
   * Replaces the text, `custom` or `mentions` of one of this user's messages. Unlike `edit`, the
   * call is not queued, and rejects while offline.
   *
   * In an encrypted conversation it sends nothing, and rejects with `encrypted_only`.
   */
  async update(message: MessageRef, { text, custom, mentions }: MessageUpdate): Promise<void> {
    const body = {
      messageText: text,
      custom: custom && copyCustom(custom),
      mentions: mentions === undefined ? undefined : (checkMentions(mentions ?? []) ?? []),
    }
    const row = await this.context.store.conversations.get(message.conversation)
    if (!row) throw invalid('message', 'must be a stored message')
    if (row.encrypted || row.encryptionRequested)
      throw new SynodError(
        localProblem(
          'encrypted_only',
          'In an encrypted conversation only the text can change. Use `messages.edit`.',
        ),
      )
    await this.context.rest.call('patch', '/v1/messages/{id}', {
      path: { id: canonicalId(message) },
      body,
    })
  }

  /**
   * Removes another user's reaction. The caller must be an owner or admin of the group.
   *
   * In an encrypted conversation, reactions are sent as encrypted messages. The cluster does not
   * see them as reactions, so this call cannot remove them.
   */
  async removeReaction(message: MessageRef, userId: string): Promise<void> {
    await this.context.rest.call('delete', '/v1/messages/{id}/reactions/{user}', {
      path: { id: canonicalId(message), user: userId },
    })
  }

  /**
   * Queues a copy of a message's text and files for `to`, and resolves like `client.enqueue`. The
   * copy is labelled as forwarded; see `isForwarded`.
   *
   * If either conversation is encrypted, the call first downloads the files, and rejects if that
   * fails.
   */
  async forward(
    message: Message,
    to: Peer,
    { custom, messageId = generateId(), signal }: ForwardOptions = {},
  ): Promise<string> {
    const conversation = this.context.conversationId(to)
    const me = this.context.requireUser()
    if (typeof messageId !== 'string' || !messageId)
      throw invalid('messageId', 'must be a string that is not empty')
    const target = await this.context.store.conversations.get(conversation)
    const content = await forwardedContent(message, target, copyCustom(custom), (uri) =>
      this.files.download(uri, { signal }),
    )
    throwIfAborted(signal)
    if (this.context.requireUser() !== me) throw new SynodError(SIGNED_OUT)
    await this.context.store.outbox.enqueue(
      { ...content, id: messageId, conversation, peer: checkPeer(to), replyTo: 0, at: Date.now() },
      { keepDraft: true, check: (row) => refuseIfRequestEnded(target, row) },
    )
    this.context.tabs.outboxChanged()
    return messageId
  }

  /** Queues a failed message again, behind the messages that are already queued. */
  async retry(messageId: string): Promise<void> {
    await this.context.store.outbox.retry(messageId)
    this.context.tabs.outboxChanged()
  }

  /** Removes a pending message that failed or was not attempted yet, and cancels its upload. Returns whether it did. */
  async discard(messageId: string): Promise<boolean> {
    const message = (await this.context.store.outbox.all()).messages.find(
      (item) => item.id === messageId,
    )
    if (!message || !(await this.context.store.outbox.discard(messageId))) return false
    this.context.tabs.broadcast({
      kind: 'changed',
      updates: [{ type: 'settled', event: { id: messageId, problem: DISCARDED } }],
    })
    this.context.tabs.outboxChanged()
    // Cancel the uploads. An unfinished upload would otherwise count against the user's quota for a
    // day.
    for (const { upload } of message.files)
      if (upload) void this.context.rest.files.cancelUpload(upload.at).catch(() => {})
    return true
  }

  /**
   * Asks the writer of a streamed answer to stop. A writer that uses `stream` then sends the text so far
   * as its message. The request is not queued, and rejects while offline.
   */
  async stopStream(peer: Peer, { messageId }: Pick<PartialMessage, 'messageId'>): Promise<void> {
    await this.context.rest.messages.withdrawPartial(checkPeer(peer), messageId)
  }

  /** Asks the cluster who has received and read a message of a group. Both lists are empty in any other conversation. */
  async receipts(message: MessageRef): Promise<MessageReceipts> {
    const { deliveredTo = [], readBy = [] } = await this.context.rest.call(
      'get',
      '/v1/messages/{id}',
      { path: { id: canonicalId(message) } },
    )
    return { deliveredTo, readBy }
  }

  /**
   * Asks the cluster for a page of the thread that `root` starts, without storing it.
   *
   * In an encrypted conversation, the cluster cannot see which messages belong to a thread, so use
   * `client.thread` instead.
   */
  async listThread(
    { conversation, seq }: MessageRef,
    page: ThreadPageOptions = {},
  ): Promise<ThreadPage> {
    return listThread(
      this.context.store,
      this.context.rest.messages,
      this.context.requireUser(),
      conversation,
      seq,
      page,
    )
  }

  /**
   * Finds the messages that contain all the words of `query`, 50 at a time.
   *
   * Encrypted messages are searched on this device. While the device is offline, the search covers
   * all the messages that are stored on it.
   */
  async search(query: string, options: SearchOptions = {}): Promise<SearchResult> {
    return search(
      this.context.store,
      this.context.rest.messages,
      this.context.requireUser(),
      query,
      options,
    )
  }

  /**
   * Reports a message to the application's moderators. If the message is encrypted, they can read
   * only the `text` that is passed here.
   */
  async report(
    message: MessageRef,
    reason: string,
    { text }: { text?: string } = {},
  ): Promise<void> {
    await this.context.rest.call('post', '/v1/reports', {
      body: { canonicalId: canonicalId(message), reason, messageText: text },
    })
  }

  async #change(
    { conversation, seq }: MessageRef,
    kind: MessageOpKind,
    text: string,
  ): Promise<void> {
    this.context.requireUser()
    // Validate before queueing, because an operation that cannot be encoded would block the outbox.
    if (!/^[0-9a-f]{32}$/.test(conversation) || !Number.isSafeInteger(seq) || seq < 1)
      throw invalid('message', 'must be a stored message')
    if (typeof text !== 'string') throw invalid('text', 'must be a string')
    const id = generateId()
    await this.context.waitFor(id, async () => {
      await this.context.store.outbox.enqueueOp({ id, conversation, seq, kind, text })
      this.context.tabs.outboxChanged()
    })
  }
}

function canonicalId({ conversation, seq }: MessageRef): string {
  return `${conversation}-${seq}`
}
