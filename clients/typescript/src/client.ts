// The chat client, on top of the store, the REST client and the leader tab's engine.
//
// `Client` itself has the session, the events, and what nearly every application needs: showing a
// conversation and sending to it. The other methods are grouped by subject, in the directory api/.

import { createNetwork } from '#network'
import { Activity } from './activity.js'
import { Account } from './api/account.js'
import { Blocks } from './api/blocks.js'
import type { ClientContext } from './api/context.js'
import { Encryption } from './api/encryption.js'
import { Groups } from './api/groups.js'
import { Inbox } from './api/inbox.js'
import { Messages } from './api/messages.js'
import { copyCustom, refuseIfRequestEnded } from './api/outgoing.js'
import { keyBackup } from './backup/key-backup.js'
import { Consumer } from './consumer.js'
import type { LiveEvent } from './core.js'
import { Engine } from './engine.js'
import {
  CLOSED,
  invalid,
  localProblem,
  notInChannel,
  SIGNED_OUT,
  SynodError,
  type Problem,
} from './errors.js'
import { Files } from './files/files.js'
import { toOutgoingFile } from './files/uploader.js'
import { parseOrigin } from './http.js'
import {
  checkName,
  checkPeer,
  deriveConversationId,
  generateId,
  group,
  type ConversationId,
  type Peer,
} from './ids.js'
import { Invitations } from './invitations.js'
import { keyCaller, type CallKeys } from './keys/calls.js'
import { requireEncryptionSupport } from './keys/module.js'
import { Verifier } from './keys/verifier.js'
import { checkLinkPreview } from './link-preview.js'
import { EntryFetcher } from './list/entry-fetcher.js'
import { conversationWindow, unreadTotal } from './list/views.js'
import { checkMentions } from './mentions.js'
import type { Network } from './network.js'
import { shareUnchanged } from './observable.js'
import { observePolicies } from './policies.js'
import { ProfileCache } from './profiles/cache.js'
import { Profiles } from './profiles/profiles.js'
import { PushSubscriber } from './push-subscription.js'
import type { Conversation, Message } from './records.js'
import { RestClient } from './rest.js'
import { indexedDbStorage } from './storage/indexed-db.js'
import { memoryStorage } from './storage/memory.js'
import { Store, type Session, type StoreUpdate } from './store.js'
import { StreamedAnswer, type Chunks } from './streaming.js'
import { canShare, Tabs, WATCHED_USERS_MAX, type TabEvent } from './tabs.js'
import { thread } from './thread.js'
import { timeline, type ViewSource } from './timeline.js'
import type {
  ClientEvents,
  ClientOptions,
  ConnectionState,
  ConversationWindow,
  Identity,
  KeyBackup,
  Loadable,
  Observable,
  PolicySnapshot,
  Presence,
  SendOptions,
  Thread,
  Timeline,
  TimelineOptions,
  UnreadSnapshot,
} from './types.js'

/**
 * Minimum interval between two typing indicators. Other clients show an indicator for somewhat
 * longer than this.
 */
const TYPING_INTERVAL_MS = 3_000
/**
 * How many of the newest messages are checked when a partial message arrives. The partial is
 * ignored if its finished message is among them.
 */
const PARTIAL_LOOKBACK = 20

/**
 * Creates a client, which connects in the background. With a stored session it needs no network.
 * Otherwise it calls `token` first, and rejects if that or the cluster fails.
 */
export function createClient(options: ClientOptions): Promise<Client> {
  return Client.open(options)
}

/** One user's chat. Calls reject with a `SynodError`, unless the storage itself fails. */
export class Client {
  readonly #network: Network
  readonly #callKeys: CallKeys = keyCaller(async (call) => {
    requireEncryptionSupport()
    this.#requireUser()
    return this.#tabs.callKeys(call)
  })
  readonly #store: Store
  readonly #rest: RestClient
  readonly #tabs: Tabs
  readonly #source: ViewSource
  readonly #profileCache: ProfileCache
  readonly #skipsBacklog: boolean
  readonly #entries: EntryFetcher
  readonly #activity = new Activity(
    (event) => {
      this.#emit('typing', event)
      this.#changed()
    },
    () => this.#changed(),
  )
  readonly #listeners = new Map<keyof ClientEvents, Set<(event: never) => unknown>>()
  readonly #changeListeners = new Set<() => void>()
  /** Calls that wait for the cluster's response, by the id of their message or operation. */
  readonly #waiting = new Map<
    string,
    { resolve(message: Message | undefined): void; reject(error: Error): void }[]
  >()
  readonly #presence = new Map<string, Presence>()
  readonly #watchLists = new Set<{ users: string[] }>()
  #typing: { conversation: ConversationId; sentAt: number } | undefined
  #session: Session | undefined
  #lastUserId: string | undefined
  #connection: ConnectionState = { status: 'offline' }
  #consumer: Consumer | undefined
  #isOpen = false
  #closing: Promise<void> | undefined

  /**
   * The first pages of the conversation list, and the outbox. Use `inbox` for other views of the
   * list.
   */
  readonly conversations: ConversationWindow
  /** The unread totals of all conversations, for a badge. They follow changes within about a second, and stay as they are while offline. */
  readonly unread: Loadable<UnreadSnapshot>
  /**
   * What the operator lets users do, as this device last fetched it. To find out what the user may
   * do in one conversation, use `can`.
   */
  readonly policies: Loadable<PolicySnapshot>
  /** The conversation list: filters, drafts, read marks, notification levels and deleting for oneself. */
  readonly inbox: Inbox
  /** Edits, reactions, pins, forwarding, link previews and search. */
  readonly messages: Messages
  /** Groups and channels, and their members. */
  readonly groups: Groups
  readonly invitations: Invitations
  /** The user's password, settings and devices. */
  readonly account: Account
  readonly blocks: Blocks
  readonly push: PushSubscriber
  /** Turns end-to-end encryption on, and verifies contacts. */
  readonly encryption: Encryption
  readonly keyBackup: KeyBackup
  readonly identity: Identity
  /** Display names, avatars and the search for users. */
  readonly profiles: Profiles
  /** Downloads and plays attachments. */
  readonly files: Files
  readonly connection: Observable<ConnectionState> = {
    subscribe: (listener) => this.on('connection', listener),
    getSnapshot: () => this.#connection,
  }

  private constructor({ url, ca, userId, token, storage, skipBacklog }: ClientOptions) {
    this.#skipsBacklog = skipBacklog ?? typeof document !== 'undefined'
    const origin = parseOrigin(url)
    if (token !== undefined || userId !== undefined) {
      if (typeof token !== 'function')
        throw invalid('token', 'must be a function that fetches a token')
      checkName('userId', userId)
    }
    storage ??= canShare()
      ? indexedDbStorage(
          ['synod', origin !== location.origin && origin, userId].filter(Boolean).join(' '),
        )
      : memoryStorage()
    this.#network = createNetwork(ca)
    this.#store = new Store(storage)
    this.#tabs = new Tabs(storage.sharedName, (event) => this.#onTabEvent(event))
    this.#rest = new RestClient(origin, this.#store.account, {
      network: this.#network,
      provider: token && { userId: userId!, token },
      exclusively: (body) => this.#tabs.exclusively(body),
      onSessionChanged: () => this.#tabs.broadcast({ kind: 'session' }),
    })
    this.push = new PushSubscriber(this.#rest)
    this.files = new Files(this.#rest, this.#store)
    const getUserId = () => this.userId
    const isClosed = () => this.#closing !== undefined
    this.#source = {
      store: this.#store,
      activity: this.#activity,
      get userId() {
        return getUserId()
      },
      get isClosed() {
        return isClosed()
      },
      onChange: (listener) => {
        this.#changeListeners.add(listener)
        return () => this.#changeListeners.delete(listener)
      },
      request: (event) => {
        if (event.kind === 'read') this.#removeUnreadMark(event.conversation)
        this.#tabs.request(event)
      },
      listThread: (conversation, seq, after) =>
        this.messages.listThread({ conversation, seq }, { after }),
      report: (error) => this.#report(error),
    }
    const requireUser = () => this.#requireUser()
    const shared = {
      store: this.#store,
      rest: this.#rest,
      tabs: this.#tabs,
      source: this.#source,
      requireUser,
    }
    this.#entries = new EntryFetcher(shared)
    const context: ClientContext = {
      ...shared,
      entries: this.#entries,
      conversationId: (peer) => this.conversationId(peer),
      changed: () => this.#tabs.broadcast({ kind: 'changed', updates: [] }),
      waitFor: (id, enqueue) => this.#waitFor(id, enqueue),
    }
    this.conversations = conversationWindow(this.#source, {})
    this.unread = unreadTotal(this.#source)
    this.#profileCache = new ProfileCache({
      store: this.#store.profiles,
      me: () => (this.#closing ? undefined : this.userId),
      fetch: (users) => this.#rest.people.users(users),
      report: this.#source.report,
    })
    this.profiles = new Profiles({
      cache: this.#profileCache,
      store: this.#store.profiles,
      rest: this.#rest,
      requireUser,
      onChanged: (user) => this.#tabs.broadcast({ kind: 'profile', userId: user }),
    })
    this.inbox = new Inbox(context)
    this.messages = new Messages(context, this.files)
    this.groups = new Groups(context, this.profiles)
    this.account = new Account(context, () => this.signOut())
    this.blocks = new Blocks(context)
    this.policies = observePolicies(this.#source, this.#rest, context.changed)
    this.invitations = new Invitations(this.#rest, this.#store, (groupId) =>
      this.#entries.fetch(this.conversationId(group(groupId))),
    )
    const verifier = new Verifier({
      source: this.#source,
      store: this.#store.keys,
      api: this.#rest.keys,
      call: this.#callKeys,
      requireUser,
    })
    this.encryption = new Encryption(context, verifier, this.#callKeys)
    this.identity = verifier.identity
    this.keyBackup = keyBackup({
      source: this.#source,
      store: this.#store.backup,
      rest: this.#rest,
      call: this.#callKeys,
      requireUser,
      onChanged: context.changed,
      syncNow: () => {
        this.#tabs.request({ kind: 'syncBackup' })
        this.#tabs.outboxChanged()
      },
    })
  }

  /** @internal */
  static async open(options: ClientOptions): Promise<Client> {
    const client = new Client(options)
    try {
      await client.#store.migrate()
      await client.#rest.sessions.start()
      client.#isOpen = true
      await client.#reloadSession()
      return client
    } catch (error) {
      await client.close()
      throw error
    }
  }

  /** The signed-in user; undefined while signed out. */
  get userId(): string | undefined {
    return this.#session?.user
  }

  /**
   * The user whose data is stored. Unlike `userId`, it stays set when the session is ended from
   * elsewhere.
   */
  get lastUserId(): string | undefined {
    return this.#lastUserId
  }

  /** Calls `listener` for each event of this type, until the returned function is called. */
  on<Type extends keyof ClientEvents>(
    type: Type,
    listener: (event: ClientEvents[Type]) => unknown,
  ): () => void {
    const listeners = this.#listeners.get(type) ?? new Set()
    const entry = (event: ClientEvents[Type]) => listener(event)
    this.#listeners.set(type, listeners.add(entry))
    return () => {
      listeners.delete(entry)
    }
  }

  /** Reconnects now, instead of after the backoff. */
  reconnect(): void {
    this.#tabs.retryNow()
  }

  /** Disconnects and releases every socket and timer. The session and the outbox stay in the storage. */
  close(): Promise<void> {
    return (this.#closing ??= (async () => {
      this.#consumer?.stop()
      await this.#tabs.close()
      for (const id of this.#waiting.keys()) this.#settle({ id, problem: CLOSED })
      this.#activity.clear()
      this.#profileCache.reset()
      this.#changed()
      this.#rest.transport.close()
      this.#network.close()
      this.#store.close()
    })())
  }

  // Sessions

  /** Creates an account and signs in. Rejects with `not_allowed` if registration is closed. */
  async register(userId: string, password: string, deviceName?: string): Promise<void> {
    await this.#rest.sessions.register(userId, password)
    await this.signIn(userId, password, deviceName)
  }

  /** Signs in with a password, as a new device. Erases the stored data of any other user. */
  async signIn(userId: string, password: string, deviceName = ''): Promise<void> {
    await this.#store.account.signIn(await this.#rest.sessions.signIn(userId, password, deviceName))
    // Unsent messages exist only in this storage, so ask the browser not to evict it.
    if (canShare()) void navigator.storage?.persist?.()
    this.#tabs.broadcast({ kind: 'session' })
    await this.#reloadSession()
  }

  /** Ends the session and erases all of its local data, in every tab. Ask `keyBackup.wouldLoseHistory` first. */
  async signOut(): Promise<void> {
    await this.#rest.sessions.signOut()
    this.#tabs.broadcast({ kind: 'session' })
    await this.#reloadSession()
  }

  // Reading

  /**
   * Returns a live, paged view of the messages in the conversation with `peer`. It does nothing
   * until it is subscribed to or loaded.
   */
  timeline(peer: Peer, options: TimelineOptions = {}): Timeline {
    return timeline(this.#source, checkPeer(peer), options)
  }

  /** Returns the thread of the message `root`. It does nothing until it is subscribed to or loaded. */
  thread(peer: Peer, root: number): Thread {
    return thread(this.#source, checkPeer(peer), root)
  }

  /** Returns the id of the conversation with `peer`, which events and records use. */
  conversationId(peer: Peer): ConversationId {
    return deriveConversationId(this.#requireUser(), checkPeer(peer))
  }

  /**
   * For bots: calls `handler` with each unread message of other users, in order within each
   * conversation, and marks it read when the handler resolves. This includes what arrived while the
   * bot was down, even with empty storage. It skips system messages and messages that this user has
   * replied to, so a handler that answers with `replyTo` does not answer again after a crash.
   *
   * If the handler throws, it is called again after a backoff, unless the cluster refused one of its
   * calls for good. Run one consumer for each user. Returns a function that stops it.
   */
  consume(handler: (message: Message) => unknown): () => void {
    this.#requireUser()
    if (this.#consumer)
      throw new SynodError(localProblem('conflict', 'This client already has a consumer.'))
    const consumer = (this.#consumer = new Consumer(
      this.#source,
      (id) => this.#entries.fetch(id),
      handler,
    ))
    return () => {
      consumer.stop()
      if (this.#consumer === consumer) this.#consumer = undefined
    }
  }

  /**
   * Returns the presence of these users, by user id. The client watches these users only while the
   * result has subscribers.
   */
  presence(users: string[]): Observable<Record<string, Presence | undefined>> {
    if (users.length > WATCHED_USERS_MAX)
      throw invalid('users', `must have at most ${WATCHED_USERS_MAX} entries`)
    let snapshot: Record<string, Presence | undefined> = {}
    const getSnapshot = () =>
      (snapshot = shareUnchanged(
        snapshot,
        Object.fromEntries(users.map((user) => [user, this.#presence.get(user)])),
      ))
    return {
      getSnapshot,
      subscribe: (listener) => {
        const list = { users }
        this.#watchLists.add(list)
        this.#watch()
        const off = this.on('presence', ({ user }) => {
          if (users.includes(user)) listener(getSnapshot())
        })
        return () => {
          off()
          if (this.#watchLists.delete(list)) this.#watch()
        }
      },
    }
  }

  // Writing

  /**
   * Sends a message, and resolves once a quorum has stored it. It waits in the outbox while the
   * client is offline, and is stored exactly once however often it is retried. If the cluster
   * refuses it, this rejects and the message stays pending as `failed`, for `messages.retry` or `messages.discard`.
   */
  async send(to: Peer, text: string, options: SendOptions = {}): Promise<Message> {
    const messageId = options.messageId ?? generateId()
    return (await this.#waitFor(messageId, () =>
      this.enqueue(to, text, { ...options, messageId }),
    ))!
  }

  /** Like `send`, but resolves with the message id as soon as the message is in the outbox. */
  enqueue(to: Peer, text: string, options: SendOptions = {}): Promise<string> {
    return this.#enqueue(to, text, options, () => {})
  }

  async #enqueue(
    to: Peer,
    text: string,
    {
      custom,
      replyTo = 0,
      thread,
      files = [],
      mentions,
      mentionAll,
      linkPreview,
      messageId = generateId(),
    }: SendOptions,
    check: (row: Conversation) => void,
  ): Promise<string> {
    const conversation = this.conversationId(to)
    if (typeof text !== 'string') throw invalid('text', 'must be a string')
    if (typeof messageId !== 'string' || !messageId)
      throw invalid('messageId', 'must be a string that is not empty')
    if (!Number.isSafeInteger(replyTo) || replyTo < 0)
      throw invalid('replyTo', 'must be the seq of a message')
    if (thread !== undefined && (!Number.isSafeInteger(thread) || thread < 1))
      throw invalid('thread', 'must be the seq of a message')
    const parts = files.map(toOutgoingFile)
    await this.#store.outbox.enqueue(
      {
        id: messageId,
        conversation,
        peer: checkPeer(to),
        text,
        custom: copyCustom(custom),
        replyTo,
        files: parts,
        at: Date.now(),
        mentions: checkMentions(mentions),
        ...(mentionAll && { mentionAll: true }),
        ...(linkPreview && { linkPreview: checkLinkPreview(linkPreview) }),
        thread,
      },
      { keepDraft: thread !== undefined, check },
    )
    this.#tabs.outboxChanged()
    return messageId
  }

  /**
   * Shows the text to connected members while `chunks` yields it, then sends it as one message. An
   * encrypted conversation or a channel gets only the final message.
   *
   * If `chunks` throws or the cluster refuses the message, the unfinished answer is withdrawn and
   * this rejects. If a reader calls `messages.stopStream`, the text so far becomes the message.
   *
   * `chunks` may also be a function that takes an `AbortSignal`. The signal aborts when no more
   * text is wanted, so pass it on to your model's request.
   *
   * If a request for encryption ends meanwhile without success, this rejects with
   * `encryption_cancelled`.
   */
  async stream(
    to: Peer,
    chunks: Chunks | ((signal: AbortSignal) => Chunks),
    options: SendOptions = {},
  ): Promise<Message> {
    const id = this.conversationId(to)
    const messageId = options.messageId ?? generateId()
    const atStart = await this.#store.conversations.get(id)
    const ignore = () => {}
    const answer = new StreamedAnswer({
      show: async (text) => {
        const isAllowed = await this.#allowsPartials(id, atStart).catch((error: unknown) =>
          this.#report(error),
        )
        if (isAllowed) await this.#rest.messages.sendPartial(to, messageId, text).catch(ignore)
        return isAllowed === true
      },
      withdraw: () => this.#rest.messages.withdrawPartial(to, messageId).then(ignore, ignore),
    })
    const stopListening = this.on('partial', (partial) => {
      if (partial.conversation === id && partial.messageId === messageId && !partial.text)
        answer.stop()
    })
    try {
      const text = await answer.collect(chunks).finally(stopListening)
      if (!text && !options.custom && !options.files?.length)
        throw invalid('chunks', 'must yield some text')
      const check = (row: Conversation) => refuseIfRequestEnded(atStart, row)
      return (await this.#waitFor(messageId, () =>
        this.#enqueue(to, text, { ...options, messageId }, check),
      ))!
    } catch (error) {
      await answer.withdraw()
      throw error
    }
  }

  /**
   * Tells the others that this user is typing, or has stopped. It may be called on every keystroke.
   * In a channel it sends nothing, and the `error` event reports `unsupported_in_channel`.
   */
  setTyping(peer: Peer, typing = true): void {
    if (!this.userId) return
    const conversation = this.conversationId(peer)
    const sentAt = this.#typing?.conversation === conversation ? this.#typing.sentAt : 0
    if (typing ? Date.now() - sentAt < TYPING_INTERVAL_MS : sentAt === 0) return
    this.#typing = typing ? { conversation, sentAt: Date.now() } : undefined
    this.#tabs.request({ kind: 'typing', conversation, on: typing })
    if (typing)
      this.#store.conversations
        .get(conversation)
        .then((row) => {
          if (row?.kind === 'channel') throw notInChannel('typing indicators')
        })
        .catch((error: unknown) => this.#report(error))
  }

  /**
   * Tells the client whether the user is away from the application.
   *
   * While every tab is in the background, the cluster sends push notifications even though the
   * client is connected and receives the messages. By default, a page is in the background while it
   * is hidden, and a client outside a page never is. Pass `undefined` to return to that default.
   */
  setBackground(background: boolean | undefined): void {
    this.#tabs.setBackground(background === undefined ? undefined : Boolean(background))
  }

  /**
   * Removes a conversation's unread mark, when the user reads the conversation.
   *
   * This tab updates the store itself instead of asking the leader tab. That keeps the removal
   * ahead of any later `markUnread` call in this tab.
   */
  #removeUnreadMark(conversation: ConversationId): void {
    this.#store.list.removeUnreadMark(conversation).then(
      (wasMarked) => {
        if (!wasMarked) return
        this.#tabs.broadcast({ kind: 'changed', updates: [] })
        this.#tabs.request({ kind: 'list', request: { kind: 'edits' } })
      },
      (error: unknown) => this.#report(error),
    )
  }

  #requireUser(): string {
    if (this.#closing) throw new SynodError(CLOSED)
    if (!this.#session) throw new SynodError(SIGNED_OUT)
    return this.#session.user
  }

  /** Runs `enqueue`, and waits for the response to the message or operation that it queues. */
  #waitFor(id: string, enqueue: () => Promise<unknown>): Promise<Message | undefined> {
    return new Promise((resolve, reject) => {
      const waiter = { resolve, reject }
      this.#waiting.set(id, [...(this.#waiting.get(id) ?? []), waiter])
      enqueue().catch((error: Error) => {
        const others = this.#waiting.get(id)?.filter((other) => other !== waiter) ?? []
        if (others.length > 0) this.#waiting.set(id, others)
        else this.#waiting.delete(id)
        reject(error)
      })
    })
  }

  /**
   * Resolves or rejects the calls that wait for the message or operation `id`. Returns whether
   * there were any.
   */
  #settle({
    id,
    message,
    problem,
  }: {
    id: string
    message?: Message | undefined
    problem?: Problem | undefined
  }): boolean {
    for (const { resolve, reject } of this.#waiting.get(id) ?? []) {
      if (problem) reject(new SynodError(problem))
      else resolve(message)
    }
    return this.#waiting.delete(id)
  }

  /**
   * Whether partial messages may be sent to the conversation. They are plaintext, so the
   * conversation must be known not to be encrypted. It must not be a channel either, since a
   * channel refuses them.
   */
  async #allowsPartials(id: ConversationId, atStart: Conversation | undefined): Promise<boolean> {
    const row = await this.#store.conversations.get(id)
    return (
      row !== undefined &&
      row.kind !== 'channel' &&
      (row.listed === true || row.last > 0) &&
      !row.encrypted &&
      !row.encryptionRequested &&
      row.endedEncryptionRequests === atStart?.endedEncryptionRequests
    )
  }

  #watch(): void {
    this.#tabs.watch([...new Set([...this.#watchLists].flatMap(({ users }) => users))])
  }

  async #reloadSession(): Promise<void> {
    const [session, owner, { messages }] = await Promise.all([
      this.#store.account.session(),
      this.#store.account.owner(),
      this.#store.outbox.all(),
    ])
    if (this.#closing) return
    const previous = this.#session
    this.#session = session
    this.#lastUserId = owner
    if (session?.device !== previous?.device || session?.user !== previous?.user) {
      this.#tabs.elect(
        session &&
          (() =>
            new Engine(
              session,
              this.#store,
              this.#rest,
              this.#network,
              {
                onStoreChanged: (updates) => this.#tabs.broadcast({ kind: 'changed', updates }),
                onLiveEvent: (update) => this.#tabs.broadcast({ kind: 'live', update }),
                onError: (error) => this.#report(error),
              },
              this.#skipsBacklog,
            )),
      )
      this.#setConnection({ status: session ? 'connecting' : 'offline' })
      if (session) this.push.renew(session).catch((error: unknown) => this.#report(error))
      // If this session is for a new device, the messages that the previous device may already have
      // sent are not sent again, and are marked as failed. Reject the calls that wait for them.
      for (const { id, failed } of messages) if (failed) this.#settle({ id, problem: failed })
    }
    if (session?.user !== previous?.user) {
      for (const id of this.#waiting.keys())
        this.#settle({ id, problem: { ...SIGNED_OUT, unknown: true } })
      this.#activity.clear()
      this.#presence.clear()
      this.#profileCache.reset()
      this.#emit('session', { userId: session?.user })
    }
    this.#changed()
  }

  #onTabEvent(event: TabEvent): void {
    if (!this.#isOpen) return
    if (event.kind === 'session')
      this.#reloadSession().catch((error: unknown) => this.#report(error))
    else if (event.kind === 'profile') this.#profileCache.reload(event.userId)
    else if (event.kind === 'live')
      this.#onLiveEvent(event.update).catch((error: unknown) => this.#report(error))
    else {
      for (const update of event.updates) this.#onUpdate(update)
      this.#changed()
    }
  }

  #onUpdate(update: StoreUpdate): void {
    if (update.type === 'settled') {
      const { message, problem } = update.event
      if (!this.#settle(update.event) && problem && update.event.isOperation)
        this.#report(new SynodError(problem))
      if (message) this.#emit('sent', { message })
      return
    }
    if (update.type === 'profiles') {
      for (const user of update.event.users) this.#profileCache.reload(user)
      return
    }
    if (update.type === 'message') this.#activity.onMessage(update.event.message)
    if (update.type === 'message') this.#profileCache.expire(update.event.message.sender)
    this.#emit(update.type, update.event)
  }

  async #onLiveEvent(update: LiveEvent): Promise<void> {
    if (this.#closing) return
    switch (update.kind) {
      case 'connection':
        // Send this tab's REST calls to the node that the leader tab is connected to. The node that
        // was configured first may be gone.
        this.#rest.transport.baseUrl = update.origin ?? this.#rest.transport.origin
        if (update.state === 'off')
          return this.#setConnection({
            status: 'offline',
            error: update.problem && new SynodError(update.problem),
          })
        this.#setConnection({
          status: 'online',
          transport: update.transport,
          error: update.problem && new SynodError(update.problem),
        })
        // Repeat this tab's requests. The leader tab may be new, and requests made while offline
        // were dropped.
        this.#watch()
        this.#profileCache.retryNow()
        return this.#changed()
      case 'presence':
        for (const presence of update.users) {
          this.#presence.set(presence.user, presence)
          this.#emit('presence', presence)
        }
        return
      case 'progress':
        return this.#emit('progress', update.progress)
      case 'typing':
        return update.user === this.userId
          ? undefined
          : this.#activity.setTyping(update.conversation, update.user, update.on)
      case 'partial': {
        const { partial } = update
        const [row, latest] = await Promise.all([
          this.#store.conversations.get(partial.conversation),
          this.#store.history.latest(partial.conversation, PARTIAL_LOOKBACK),
        ])
        // Nothing authenticates a partial message, so none is shown in an encrypted conversation.
        if (
          this.#closing ||
          row?.encrypted ||
          row?.encryptionRequested ||
          latest.some(
            ({ sender, messageId }) => sender === partial.sender && messageId === partial.messageId,
          )
        )
          return
        this.#activity.setPartial(partial)
        this.#emit('partial', partial)
        return this.#changed()
      }
    }
  }

  #setConnection(state: ConnectionState): void {
    const { status, transport, error } = this.#connection
    if (
      state.status === status &&
      state.transport === transport &&
      state.error?.code === error?.code
    )
      return
    this.#connection = state
    this.#emit('connection', state)
  }

  #changed(): void {
    for (const listener of [...this.#changeListeners]) listener()
  }

  /**
   * Calls the listeners of an event. A listener that throws or rejects affects neither the client
   * nor the other listeners.
   */
  #emit<Type extends keyof ClientEvents>(type: Type, event: ClientEvents[Type]): void {
    for (const listener of [...(this.#listeners.get(type) ?? [])]) {
      ;(async () => listener(event as never))().catch((error: unknown) =>
        type === 'error' ? console.error('synod:', error) : this.#report(error),
      )
    }
  }

  #report(error: unknown): void {
    if (this.#closing) return
    if (this.#listeners.get('error')?.size)
      this.#emit('error', error instanceof Error ? error : new Error(String(error)))
    else console.error('synod:', error)
  }
}
