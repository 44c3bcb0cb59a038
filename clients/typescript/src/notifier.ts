// Notifies the user of the messages that an open page receives, and closes a notification once its
// message is read on any device.
//
// Every tab runs its own `Notifier`, and notification.ts removes the duplicates. The focused tab
// holds a Web Lock that names the conversation it shows, so that the other tabs do not notify about
// that conversation either.

import type { Client } from './client.js'
import type { ConversationId } from './ids.js'
import {
  closeNotifications,
  notificationData,
  showNotification,
  type NotificationContent,
  type NotificationWorker,
} from './notification.js'
import { mentionsUser, type Conversation, type Message } from './records.js'

/** Messages that arrive within this time cause one notification for each conversation. */
const BATCH_MS = 300
/**
 * How long the notifier ignores old messages after it starts. During this time, a message that was
 * sent before the start causes no notification.
 *
 * The rule is limited in time because the local clock may be ahead, which would make new messages
 * look old.
 */
const BACKLOG_MS = 60_000
/**
 * At most this many conversations cause a notification in each `BURST_PERIOD_MS`. This limits the
 * burst of notifications after a reconnect.
 */
const BURST_CONVERSATIONS_MAX = 5
const BURST_PERIOD_MS = 10_000
/**
 * The most list entries that one update fetches for conversations that are not in the loaded part
 * of the conversation list.
 */
const LOOKUPS_MAX = 20

export interface NotifierOptions {
  /** Returns the notification for a conversation's newest message, or undefined to show none. */
  describe(
    message: Message,
    conversation: Conversation,
  ): NotificationContent | undefined | Promise<NotificationContent | undefined>
  /** Receives the browser's failures, for example after the permission was withdrawn. */
  onError(error: unknown): void
}

type NotifierClient = Pick<Client, 'on' | 'conversations' | 'inbox' | 'blocks' | 'userId'>

const openLock = (id: ConversationId) => `synod-open-${id}`

/**
 * Shows notifications for other users' unread messages, as far as each conversation's notification
 * level allows. For browsers only.
 *
 * It shows none for blocked users, or for a conversation that the user is looking at.
 */
export class Notifier {
  readonly #client: NotifierClient
  readonly #worker: NotificationWorker
  readonly #options: NotifierOptions
  readonly #listening = new AbortController()
  /** The newest message of each conversation in the current batch. */
  readonly #batch = new Map<ConversationId, Message>()
  /** The newest message that mentions the user, for each conversation in the current batch. */
  readonly #mentions = new Map<ConversationId, Message>()
  #timer: ReturnType<typeof setTimeout> | undefined
  #startedAt = Date.now()
  #burst = { endsAt: 0, conversations: new Set<ConversationId>() }
  #open: ConversationId | undefined
  #releaseOpen: (() => void) | undefined

  /** `worker` is a `ServiceWorkerRegistration` with an active worker. */
  constructor(client: NotifierClient, worker: NotificationWorker, options: NotifierOptions) {
    this.#client = client
    this.#worker = worker
    this.#options = options
    const { signal } = this.#listening
    const subscriptions = [
      client.on('message', ({ message, own }) => {
        if (!own && !this.#isBlocked(message)) this.#add(message)
      }),
      client.on('session', () => {
        this.#startedAt = Date.now()
        this.#schedule()
      }),
      client.conversations.subscribe(() => this.#schedule()),
      client.blocks.subscribe(() => this.#schedule()),
    ]
    for (const unsubscribe of subscriptions) signal.addEventListener('abort', unsubscribe)
    for (const type of ['focus', 'blur', 'visibilitychange'])
      addEventListener(type, () => this.setOpen(this.#open), { signal })
  }

  /**
   * Sets the conversation that this tab shows. That conversation causes no notifications while the
   * tab has the focus.
   */
  setOpen(id: ConversationId | undefined): void {
    this.#open = id
    this.#releaseOpen?.()
    this.#releaseOpen = undefined
    this.#schedule() // A push may have arrived after its message was read.
    if (!id || document.hidden || !document.hasFocus() || this.#listening.signal.aborted) return
    const released = new Promise<void>((resolve) => {
      this.#releaseOpen = resolve
    })
    navigator.locks.request(openLock(id), { mode: 'shared' }, () => released).catch(() => {}) // The page is being unloaded.
  }

  /** Stops notifying. The notifications that are shown stay. */
  close(): void {
    this.#listening.abort()
    this.#releaseOpen?.()
    clearTimeout(this.#timer)
  }

  #add(message: Message): void {
    if (message.at < this.#startedAt && Date.now() - this.#startedAt < BACKLOG_MS) return
    this.#batch.set(message.conversation, message)
    if (mentionsUser(message, this.#client.userId ?? ''))
      this.#mentions.set(message.conversation, message)
    this.#schedule()
  }

  #schedule(): void {
    if (this.#listening.signal.aborted) return
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined
      this.#update().catch((error: unknown) => this.#options.onError(error))
    }, BATCH_MS)
  }

  async #update(): Promise<void> {
    const messages = [...this.#batch.values()].sort((a, b) => b.at - a.at)
    const mentions = new Map(this.#mentions)
    this.#batch.clear()
    this.#mentions.clear()
    // If there are new messages, load the list again, because its current snapshot may not have
    // their conversations yet.
    const list = this.#client.conversations
    const rows = new Map(
      (messages.length > 0 ? await list.load() : list.getSnapshot()).conversations.map((row) => [
        row.id,
        row,
      ]),
    )
    const shown = (await this.#worker.getNotifications()).map(notificationData)
    const needed = new Set([
      ...messages.map(({ conversation }) => conversation),
      ...shown.flatMap((data) => data?.conversationId ?? []),
    ])
    // Fetch the missing conversation list entries, because only the entry says whether a
    // conversation is muted. A conversation whose entry cannot be fetched is treated as not muted.
    for (const id of [...needed].filter((id) => !rows.get(id)?.listed).slice(0, LOOKUPS_MAX)) {
      const row = await this.#client.inbox.get(id).catch(() => undefined)
      if (row) rows.set(id, row)
    }
    await closeNotifications(this.#worker, ({ conversationId, seq }) => {
      const row = rows.get(conversationId)
      return !this.#client.userId || (row !== undefined && this.#isObsolete(row, seq))
    })
    for (const newest of messages) {
      const row = rows.get(newest.conversation)
      const message = row?.mentionsOnly ? mentions.get(row.id) : newest
      if (row && message && !this.#isObsolete(row, message.seq)) await this.#notify(message, row)
    }
    // Update the notifications that are still shown, because their messages may have been edited.
    for (const data of (await this.#worker.getNotifications()).map(notificationData)) {
      const row = data?.source === 'message' ? rows.get(data.conversationId) : undefined
      if (!data || row?.lastMessage?.seq !== data.seq || this.#isObsolete(row, data.seq)) continue
      if (!row.lastMessage.edits) continue
      const content = await this.#options.describe(row.lastMessage, row)
      if (content) await showNotification(this.#worker, data, content)
    }
  }

  #isBlocked({ sender }: Message): boolean {
    return this.#client.blocks.getSnapshot().users.includes(sender)
  }

  /** Whether the message `seq` is known to need no notification any more. */
  #isObsolete({ muted, left, read, first, lastMessage }: Conversation, seq: number): boolean {
    if (muted || left || seq <= read || seq < first) return true
    return lastMessage?.seq === seq && (lastMessage.deleted || this.#isBlocked(lastMessage))
  }

  async #notify(message: Message, row: Conversation): Promise<void> {
    const { held = [] } = await navigator.locks.query()
    if (held.some(({ name }) => name === openLock(row.id))) return
    const content = await this.#options.describe(message, row)
    if (!content || this.#listening.signal.aborted || !this.#fitsBurst(row.id)) return
    await showNotification(
      this.#worker,
      { conversationId: row.id, seq: message.seq, source: 'message' },
      content,
    )
  }

  #fitsBurst(id: ConversationId): boolean {
    if (Date.now() >= this.#burst.endsAt)
      this.#burst = { endsAt: Date.now() + BURST_PERIOD_MS, conversations: new Set() }
    const { conversations } = this.#burst
    if (conversations.size < BURST_CONVERSATIONS_MAX) conversations.add(id)
    return conversations.has(id)
  }
}
