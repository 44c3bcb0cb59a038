// Passes unread messages to a bot's handler. The user's read cursor records how far the bot has
// got, like a consumer's offset in a message queue.
//
// The delivery cursor cannot serve as the offset, for two reasons. A device confirms delivery
// before the bot has handled the message. And a restarted bot is a new device, which starts at the
// end of each conversation. The read cursor belongs to the user and is replicated, so the bot needs
// no storage of its own.

import { SynodError } from './errors.js'
import type { ConversationId } from './ids.js'
import { cursorOf } from './list/state.js'
import { isStaleAfterRewrite, type Conversation, type Message } from './records.js'
import { timeline, type ViewSource } from './timeline.js'

/** The maximum number of conversations that are handled at the same time. */
const CONCURRENCY_MAX = 16
const PAGE_SIZE = 50
const BACKOFF_INITIAL_MS = 500
const BACKOFF_MS_MAX = 30_000
/**
 * How many handled messages of each conversation are kept when the client uses in-memory storage.
 */
const RETAINED_MESSAGES = 100
/** The maximum size of `#fetched`, the set of conversations whose list entry has been fetched. */
const FETCHED_MAX = 10_000
const UNREAD = { unread: true }

export class Consumer {
  readonly #running = new Set<ConversationId>()
  /** Read cursors that the store does not reflect yet. */
  readonly #handled = new Map<ConversationId, number>()
  /**
   * The conversations that cannot continue until a node delivers a message after the given sequence
   * number.
   */
  readonly #awaitingDelivery = new Map<ConversationId, number>()
  readonly #backoffs = new Map<
    ConversationId,
    { attempts: number; timer: ReturnType<typeof setTimeout> | undefined }
  >()
  readonly #unsubscribe: () => void
  /**
   * The conversations whose list entry has been fetched since this consumer started. The entry
   * supplies the read cursor.
   */
  readonly #fetched = new Set<ConversationId>()
  #isScanning = false
  #isDirty = false
  #isStopped = false

  constructor(
    private readonly source: ViewSource,
    private readonly fetchEntry: (id: ConversationId) => Promise<unknown>,
    private readonly handler: (message: Message) => unknown,
  ) {
    this.#unsubscribe = source.onChange(() => void this.#scan())
    void this.#scan()
  }

  stop(): void {
    this.#isStopped = true
    this.#unsubscribe()
    for (const { timer } of this.#backoffs.values()) clearTimeout(timer)
  }

  /**
   * Starts handling each stored conversation that has unread messages, and asks for more
   * conversations while it has spare capacity.
   */
  async #scan(): Promise<void> {
    this.#isDirty = true
    if (this.#isScanning) return
    this.#isScanning = true
    while (this.#isDirty && !this.#isStopped && this.source.userId) {
      this.#isDirty = false
      const { store } = this.source
      const found = await Promise.all([store.list.state(), store.list.unreadConversations()]).catch(
        (error: unknown) => this.source.report(error),
      )
      if (!found) continue
      const [list, rows] = found
      const unread = new Set(rows.map(({ id }) => id))
      for (const id of this.#handled.keys())
        if (!unread.has(id) && !this.#running.has(id)) this.#handled.delete(id)
      for (const row of rows.reverse()) {
        const isBusy =
          this.#running.has(row.id) ||
          this.#backoffs.get(row.id)?.timer !== undefined ||
          this.#awaitingDelivery.get(row.id) === (row.announced ?? 0)
        if (!isBusy && row.read >= (this.#handled.get(row.id) ?? Infinity))
          this.#handled.delete(row.id)
        if (
          !isBusy &&
          !row.left &&
          row.last > this.#offset(row) &&
          this.#running.size < CONCURRENCY_MAX
        )
          void this.#run(row.id)
      }
      const { after, pages } = cursorOf(list, UNREAD)
      if (after !== null && this.#running.size < CONCURRENCY_MAX)
        this.source.request({
          kind: 'list',
          request: { kind: 'page', filter: UNREAD, page: pages },
        })
    }
    this.#isScanning = false
  }

  #offset(row: Conversation): number {
    return Math.max(row.read, row.first - 1, this.#handled.get(row.id) ?? 0)
  }

  async #run(id: ConversationId): Promise<void> {
    this.#running.add(id)
    this.#awaitingDelivery.delete(id)
    const isDone = await this.#drain(id).catch((error: unknown) => this.source.report(error))
    this.#running.delete(id)
    if (isDone) this.#backoffs.delete(id)
    else if (!this.#isStopped) this.#backOff(id)
    void this.#scan()
  }

  #backOff(id: ConversationId): void {
    const attempts = this.#backoffs.get(id)?.attempts ?? 0
    const timer = setTimeout(
      () => {
        this.#backoffs.set(id, { attempts: attempts + 1, timer: undefined })
        void this.#scan()
      },
      Math.min(BACKOFF_MS_MAX, BACKOFF_INITIAL_MS * 2 ** attempts),
    )
    this.#backoffs.set(id, { attempts, timer })
  }

  /** Handles a conversation's unread messages. Returns false if it has to be tried again. */
  async #drain(id: ConversationId): Promise<boolean> {
    const { store, userId } = this.source
    if (!this.#fetched.has(id) || !(await store.conversations.get(id))?.listed)
      await this.fetchEntry(id)
    if (this.#fetched.size >= FETCHED_MAX) this.#fetched.clear()
    this.#fetched.add(id)
    const row = await store.conversations.get(id)
    // Stop if the user has left. If the conversation is not in the list yet, try again later,
    // because its first message can arrive before its list entry.
    if (row?.left) return true
    if (!row?.listed) return false
    const offset = this.#offset(row)
    if (row.last <= offset) return true
    const view = timeline(this.source, row.peer, {
      pageSize: Math.min(PAGE_SIZE, row.last - offset),
      maxMessages: Infinity,
    })
    let snapshot = await view.load()
    while (
      !this.#isStopped &&
      snapshot.hasOlder &&
      (snapshot.messages[0]?.seq ?? Infinity) > offset + 1
    )
      snapshot = await view.loadOlder()
    // If this user has replied to a message, the bot has already handled it, even if the process
    // died before marking it as read.
    const answered = new Set(
      [...snapshot.messages.filter(({ sender }) => sender === userId), ...snapshot.pending].map(
        ({ replyTo }) => replyTo,
      ),
    )
    for (const message of snapshot.messages) {
      if (this.#isStopped) return true
      const delivered = snapshot.conversation.announced ?? 0
      // This message was fetched from history before the node delivered it, so it is still
      // encrypted. A message is only decrypted on delivery, so wait for that.
      if (message.encryption === 'before' && message.seq > Math.max(offset, delivered)) {
        this.#awaitingDelivery.set(id, delivered)
        return true
      }
      const isReadable = !message.deleted && (message.encryption ?? 'opened') === 'opened'
      // When the cluster's history is rewritten, the read cursor is reset, so messages from before
      // the rewrite can look unread again. Skip them, except for encrypted messages that were still
      // unread at the time of the rewrite.
      const isStale =
        isStaleAfterRewrite(snapshot.conversation, message) &&
        (!message.encryption || message.seq <= (snapshot.conversation.beforeRewrite?.read ?? 0))
      if (
        message.seq <= offset ||
        isStale ||
        message.sender === userId ||
        message.system ||
        !isReadable ||
        answered.has(message.seq)
      )
        continue
      await this.#handle(message)
      this.#advance(id, message.seq)
    }
    if (this.#isStopped) return true
    this.#advance(id, snapshot.conversation.last)
    await store.history.evict(id, snapshot.conversation.last - RETAINED_MESSAGES)
    return true
  }

  async #handle(message: Message): Promise<void> {
    try {
      await this.handler(message)
    } catch (error) {
      // Do not retry after a permanent refusal, such as `blocked`. The cluster would refuse every
      // retry, and the conversation would be held up forever.
      const isRefusal =
        error instanceof SynodError &&
        !error.retryable &&
        !error.problem.unknown &&
        error.code !== 'unauthenticated'
      if (!isRefusal) throw error
      this.source.report(error)
    }
  }

  #advance(conversation: ConversationId, seq: number): void {
    this.#handled.set(conversation, seq)
    this.source.request({ kind: 'read', conversation, seq })
  }
}
