// `client.inbox`: the conversation list, and what the user sets on its entries.

import { invalid, SIGNED_OUT, SynodError } from '../errors.js'
import { toOutgoingFile } from '../files/uploader.js'
import { validMediaInfo } from '../files/uri.js'
import { checkPeer, generateId, type ConversationId, type Peer } from '../ids.js'
import type { EntryChange } from '../list/edits.js'
import { markAllRead } from '../list/mark-all-read.js'
import { isCurrent } from '../list/state.js'
import { conversationWindow } from '../list/views.js'
import type { Conversation, NotificationLevel } from '../records.js'
import type { StoreUpdate } from '../store.js'
import type {
  ConversationFilter,
  ConversationWindow,
  Draft,
  FoundConversations,
  UnreadTotal,
} from '../types.js'
import type { ClientContext, MessageRef } from './context.js'

/**
 * The user's conversations.
 *
 * Marking as unread, pinning, archiving, setting the notification level and deleting take effect
 * locally at once, and are queued while offline. Those calls resolve when the cluster has stored
 * the change, which then reaches the user's other devices.
 */
export class Inbox {
  /** @internal */
  constructor(private readonly context: ClientContext) {}

  /**
   * Returns a live, paged view of the conversations that match `filter`. The view does nothing
   * until it is subscribed to or loaded.
   */
  list(filter: ConversationFilter = {}): ConversationWindow {
    return conversationWindow(this.context.source, filter)
  }

  /**
   * Returns a conversation by its id, such as that of a search result, and fetches it if it is not stored.
   * Undefined if the user has no such conversation, or has left it.
   */
  async get(id: ConversationId): Promise<Conversation | undefined> {
    this.context.requireUser()
    if (!/^[0-9a-f]{32}$/.test(id)) throw invalid('id', 'must be the id of a conversation')
    const [list, stored] = await Promise.all([
      this.context.store.list.state(),
      this.context.store.conversations.get(id),
    ])
    if (stored && !stored.left && (stored.listed || isCurrent(list, id, stored))) {
      this.context.tabs.request({ kind: 'list', request: { kind: 'entry', id } })
      return stored
    }
    return (await this.context.entries.fetch(id))
      ? this.context.store.conversations.get(id)
      : undefined
  }

  /**
   * Asks the cluster for the conversations whose name matches `query`. The name is that of the
   * group, or of the other user.
   *
   * Each word of `query` must be the start of a word in the name, ignoring case and accents: "ro
   * bi" finds "Road bike". One request searches about 8,000 conversations; if `next` is set, pass
   * it as `after` to continue. Rejects while offline.
   */
  async find(
    query: string,
    { after, ...filter }: ConversationFilter & { after?: string | undefined } = {},
  ): Promise<FoundConversations> {
    const me = this.context.requireUser()
    if (typeof query !== 'string' || !query.trim())
      throw invalid('query', 'must be a string that is not empty')
    const page = await this.context.rest.list.page({ filter, name: query, after }, me)
    const conversations = await this.context.entries.merge(me, page)
    return { conversations, next: page.next, incomplete: page.unavailable.length > 0 }
  }

  /** Fetches the unread totals once. `client.unread` keeps them current, and adds the mentions in encrypted conversations. */
  unreadTotal(): Promise<UnreadTotal> {
    return this.context.rest.list.unread()
  }

  /** Marks a message and all before it as read, and removes the mark of `markUnread`. */
  markRead({ conversation, seq }: MessageRef): void {
    this.context.source.request({ kind: 'read', conversation, seq })
  }

  /**
   * Marks every conversation as read, at a rate of at most 100 conversations per second.
   *
   * The call is not queued, and rejects while offline. If it rejects, some conversations may
   * already be marked, and it is safe to repeat the call.
   */
  async markAllRead(): Promise<void> {
    const me = this.context.requireUser()
    const changed = (updates: StoreUpdate[]) =>
      this.context.tabs.broadcast({ kind: 'changed', updates })
    await markAllRead({
      me,
      api: this.context.rest.list,
      checkActive: () => {
        if (this.context.requireUser() !== me) throw new SynodError(SIGNED_OUT)
      },
      onConfirmed: async (entries) => {
        const reads = entries.map(
          ({ id, last }) =>
            ({ type: 'read', conversation: id, seq: last, acknowledged: true }) as const,
        )
        changed((await this.context.store.record(reads, me, '')).updates)
      },
      markEncrypted: async (entries) => {
        if (entries.length === 0) return
        changed(
          (
            await this.context.store.list.merge(
              entries,
              {},
              () => this.context.source.userId !== me,
            )
          ).updates,
        )
        for (const { id, last } of entries) this.markRead({ conversation: id, seq: last })
      },
    })
    // Refresh this device's state now. The node does not report a device's own read confirmations
    // back to it, so no frame will announce that the conversations are now read.
    this.context.tabs.retryNow()
  }

  /**
   * Marks a conversation as unread, as a reminder. The mark shows on all of the user's devices until one
   * of them reads the conversation, or until `marked` is false. The receipts that others see do not change.
   */
  markUnread(peer: Peer, marked = true): Promise<void> {
    return this.#edit(peer, { kind: 'markedUnread', value: Boolean(marked) })
  }

  /**
   * Pins a conversation, which sets its `pinned` field and keeps it at the top of the list. To pin
   * a message, use `messages.pin`.
   */
  pin(peer: Peer): Promise<void> {
    return this.#edit(peer, { kind: 'pinned', value: true })
  }
  unpin(peer: Peer): Promise<void> {
    return this.#edit(peer, { kind: 'pinned', value: false })
  }

  /** Sets the conversation's `archived`. Its messages still count as unread, unless it is also muted. */
  archive(peer: Peer): Promise<void> {
    return this.#edit(peer, { kind: 'archived', value: true })
  }
  unarchive(peer: Peer): Promise<void> {
    return this.#edit(peer, { kind: 'archived', value: false })
  }

  /**
   * Sets which messages notify the user and count in `client.unread`; `none` mutes the
   * conversation.
   *
   * A node cannot see the mentions in an encrypted message. So in an encrypted conversation, the
   * level `mentions` notifies only while a client is running.
   */
  async setNotifications(peer: Peer, level: NotificationLevel): Promise<void> {
    if (!['all', 'mentions', 'none'].includes(level))
      throw invalid('level', 'must be all, mentions or none')
    await this.#edit(peer, { kind: 'notifications', value: level })
  }

  /**
   * Permanently deletes a conversation for this user only.
   *
   * Its messages are removed from all of the user's devices and from their key backup, and lists
   * omit it until the next message. The user stays a member, and the other members notice nothing.
   * Messages that this device did not know of at the time of the call are kept.
   */
  async deleteHistory(peer: Peer): Promise<void> {
    const id = this.context.conversationId(peer)
    const row = (await this.context.store.conversations.get(id)) ?? (await this.get(id))
    await this.#edit(peer, { kind: 'cleared', value: row?.last ?? 0 })
  }

  /**
   * Sets how long a conversation's messages are kept (its `retention`), in seconds. 0 keeps them
   * forever.
   *
   * In a group, only an owner may do this, and it also erases existing messages. In a direct
   * conversation, it applies to later messages.
   */
  async setRetention(peer: Peer, seconds: number): Promise<void> {
    const id = this.context.conversationId(peer)
    if (!Number.isSafeInteger(seconds) || seconds < 0)
      throw invalid('seconds', 'must be a whole number that is not negative')
    await this.context.rest.call('put', '/v1/conversations/{conversation}/retention', {
      path: { conversation: id },
      body: { seconds: seconds || null },
    })
    await this.context.store.conversations.update(id, { retention: seconds || undefined })
    this.context.changed()
  }

  /** Returns the message that the user was writing in a conversation on this device. */
  async draft(peer: Peer): Promise<Draft> {
    const { files, ...draft } = await this.context.store.conversations.draft(
      this.context.conversationId(peer),
    )
    return {
      ...draft,
      files: files.map(({ blob, name, type, ...info }) => ({
        file: new File([blob!], name, { type }),
        ...validMediaInfo(info),
      })),
    }
  }

  /**
   * Stores the given parts of a draft on this device. Pass `replyTo: 0` or `files: []` to clear
   * those parts. Sending a message outside a thread clears the whole draft.
   */
  async saveDraft(peer: Peer, { text, replyTo, files }: Partial<Draft>): Promise<void> {
    if (!this.context.source.userId) return
    const isEmpty = text === undefined && replyTo === undefined && !files
    if (isEmpty || (text !== undefined && typeof text !== 'string'))
      throw invalid('draft', 'must be an object with a text, a replyTo or files')
    if (replyTo !== undefined && (!Number.isSafeInteger(replyTo) || replyTo < 0))
      throw invalid('replyTo', 'must be the seq of a message')
    const parts = { text, replyTo, files: files?.map(toOutgoingFile) }
    await this.context.store.conversations.saveDraft(
      this.context.conversationId(peer),
      checkPeer(peer),
      parts,
    )
    this.context.changed()
  }

  async #edit(peer: Peer, change: EntryChange): Promise<void> {
    const { store, tabs } = this.context
    const edit = { ...change, id: generateId(), conversation: this.context.conversationId(peer) }
    await this.context.waitFor(edit.id, async () => {
      await store.list.queueEdit(edit)
      this.context.changed()
      tabs.request({ kind: 'list', request: { kind: 'edits' } })
    })
  }
}
