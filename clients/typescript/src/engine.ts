// The IO driver in the leader tab: feeds events to the core and executes its actions. Each batch's
// records are persisted before any of its frames is sent.

import { approvalIdOf } from './backup/crypto.js'
import { BackupSync } from './backup/sync.js'
import { TIMER_MS_MAX } from './bounds.js'
import { Core, type Action, type StoreRecord, type CoreEvent, type LiveEvent } from './core.js'
import { connect, type Connection } from './connection.js'
import { localProblem, SynodError } from './errors.js'
import { ExpiryTimer } from './expiry.js'
import { Uploader } from './files/uploader.js'
import type { ConversationId } from './ids.js'
import { DecryptionQueue, TURN_MS } from './keys/decryption-queue.js'
import { Keys, loadMls, type KeyResponse, type KeyRequest } from './keys/index.js'
import type { Network } from './network.js'
import {
  isHandshake,
  needsRole,
  type ChannelHead,
  type Conversation,
  type Message,
  type OutgoingMessage,
} from './records.js'
import type { RestClient } from './rest.js'
import { monotonicNow } from './runtime.js'
import type { Session, Store, StoreUpdate } from './store.js'
import { DeviceDirectory } from './verification/directory.js'
import { DevicePoller } from './verification/poller.js'
import { keyPairOf, type PublishedDevice } from './verification/trust.js'
import type { ServerFrame } from './wire.js'

/** Events per batch, so that a burst of frames takes one transaction. */
const BATCH_EVENTS_MAX = 64
/** Delivered messages after which a batch ends, so that a backlog is shown and confirmed while the rest is decrypted. */
const BATCH_MESSAGES_MAX = 512
/** Delay after a store failure, such as a full disk. */
const STORE_RETRY_DELAY_MS = 1_000
const LIST_RETRY_DELAY_MS = 3_000
/** The heads of many channels may arrive in many frames, and need only one list fetch. */
const LIST_DEBOUNCE_MS = 200
/** The list lags behind a join. It is fetched this often, at doubling intervals, until it has the conversation. */
const LIST_ATTEMPTS_MAX = 6
/** Records that make the core's copy of the outbox stale. */
const OUTBOX_RECORD_TYPES = new Set<StoreRecord['type']>([
  'stored',
  'failed',
  'renumber',
  'unnumbered',
  'ciphertextRefused',
  'opCompleted',
  'keys',
])
/**
 * Limit on concurrent key requests, so that a device with hundreds of conversations does not flood
 * the cluster.
 */
const KEY_REQUESTS_MAX = 4

export interface EngineListener {
  onStoreChanged(updates: StoreUpdate[]): void
  onError(error: unknown): void
  onLiveEvent(update: LiveEvent): void
}

export class Engine {
  readonly #core = new Core(Math.random)
  readonly #expiry = new ExpiryTimer(
    () => this.store.conversations(),
    () => this.#scheduleListSync(0),
  )
  readonly #uploader: Uploader
  #events: CoreEvent[] = []
  readonly #decryption = new DecryptionQueue((message) => this.#core.onDeliveryDelayed(message))
  /** Connections whose `opened` events are still queued, in order. */
  readonly #opened: Connection[] = []
  #conn: Connection | undefined
  /** The access token that the connection was opened with. */
  #token = ''
  #outboxDirty = true
  #running: Promise<void> | undefined
  #listTimer: ReturnType<typeof setTimeout> | undefined
  /** Conversations that this user has joined and the list may still lack, with the number of fetches that lacked them. */
  readonly #awaitingList = new Map<ConversationId, number>()
  /** The fetch of the list that is in flight, and whether another was asked for since it began. */
  #listSync: { conn: Connection | undefined; isStale: boolean } | undefined
  /** No list has shown since the last welcome whether the cluster still has the stored messages. */
  #isHistoryUnchecked = false
  #isFetchingRoles = false
  #stopped = false
  #timer: ReturnType<typeof setTimeout> | undefined
  /** Reloaded from the store after a failed batch. */
  #keys: Keys | undefined
  /** The backlog has been delivered, so keys that are still missing must be requested. */
  #caughtUp = false
  #keyRequestsInFlight = 0
  readonly #keyResponses: { request: KeyRequest; response: KeyResponse }[] = []
  /** When key work has its next turn even if events are waiting. The first event after a turn sets it. */
  #keyTurnAt = Infinity
  #encrypted: Conversation[] = []
  #isReady = false
  readonly #backup: BackupSync
  readonly #directory: DeviceDirectory
  readonly #poller = new DevicePoller()
  /** The responses to the poller's requests that the keys have not seen yet, by user. */
  readonly #listings = new Map<string, PublishedDevice[]>()
  /** The last position in the outbox that the poller was told about. */
  #lastQueued = 0

  constructor(
    private readonly session: Session,
    private readonly store: Store,
    private readonly rest: RestClient,
    private readonly network: Network,
    private readonly listener: EngineListener,
  ) {
    this.#backup = new BackupSync(session.user, store.backup, rest, {
      onChanged: () => listener.onStoreChanged([]),
      onContactsChanged: () => this.reloadOutbox(),
      onError: (error) => listener.onError(error),
    })
    this.#backup.wake()
    this.#directory = new DeviceDirectory(store.contacts, rest, () => {
      this.reloadOutbox()
      listener.onStoreChanged([])
    })
    this.#poller.onActivity(session.user, Date.now())
    this.#uploader = new Uploader(store, rest, (update) => listener.onLiveEvent(update))
    this.dispatch({ kind: 'tick' })
    void this.#loadCrypto()
  }

  get me(): string {
    return this.session.user
  }

  /**
   * Loads the MLS library in the background; retried on the next connection if it fails. A browser
   * that lacks the ciphers publishes no key package and otherwise works normally.
   */
  async #loadCrypto(): Promise<void> {
    if (this.#isReady) return
    this.#isReady = await loadMls()
      .then((mls) => mls.newSigner())
      .then(
        () => true,
        () => false,
      )
    this.dispatch({ kind: 'tick' })
  }

  dispatch(event: CoreEvent): void {
    this.#events.push(event)
    this.#wake()
  }

  /** Signals that some tab changed the outbox or a verification. */
  reloadOutbox(): void {
    this.#backup.wake()
    this.#outboxDirty = true
    this.#wake()
  }

  /** Resolves once the events so far have been handled, or after a second. */
  flush(): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, STORE_RETRY_DELAY_MS)
      void Promise.resolve(this.#running).then(() => {
        clearTimeout(timer)
        resolve()
      })
    })
  }

  /** Resolves once the batch in progress has ended. */
  async stop(): Promise<void> {
    this.#stopped = true
    this.#backup.stop()
    this.#expiry.stop()
    clearTimeout(this.#timer)
    clearTimeout(this.#listTimer)
    this.#uploader.stop()
    for (const conn of this.#opened) conn.close()
    this.#disconnect()
    await this.#running
  }

  #wake(): void {
    this.#running ??= Promise.resolve().then(() => this.#run())
  }

  async #run(): Promise<void> {
    while (!this.#stopped && (this.#outboxDirty || this.#events.length > 0 || this.#hasKeyWork)) {
      try {
        await this.#processBatch()
      } catch (error) {
        // Nothing unrecorded was confirmed, so a new connection delivers it again.
        this.listener.onError(error)
        this.#keys = undefined
        this.#decryption.clear()
        this.#outboxDirty = true
        this.#disconnect()
        // Later frames would advance the cursors past what was not recorded.
        this.#events = this.#events.filter((event) => event.kind !== 'frame')
        this.#events.push({ kind: 'closed', code: 0 })
        await new Promise((resolve) => setTimeout(resolve, STORE_RETRY_DELAY_MS))
      }
    }
    this.#running = undefined
    clearTimeout(this.#timer)
    const now = Date.now()
    const pollAt = this.#canPoll ? this.#poller.wakeAt : Infinity
    const wait =
      Math.min(
        this.#core.wakeAt,
        pollAt,
        this.#caughtUp ? (this.#keys?.wakeAt(now) ?? Infinity) : Infinity,
      ) - now
    if (!this.#stopped && wait !== Infinity)
      this.#timer = setTimeout(
        () => this.dispatch({ kind: 'tick' }),
        Math.min(TIMER_MS_MAX, Math.max(10, wait)),
      )
  }

  get #hasKeyWork(): boolean {
    return this.#keyResponses.length > 0 || !this.#decryption.isEmpty
  }

  /** Other users decide what key work costs, so it takes turns with everything else. */
  get #isKeyTurnDue(): boolean {
    return (
      this.#hasKeyWork &&
      !this.#outboxDirty &&
      (this.#events.length === 0 || monotonicNow() >= this.#keyTurnAt)
    )
  }

  /** Handles key responses for one turn, and returns one turn of the frames that waited for decryption. */
  async #takeKeyTurn(keys: Keys): Promise<ServerFrame[]> {
    const end = monotonicNow() + TURN_MS
    while (this.#keyResponses.length > 0 && monotonicNow() < end) {
      const { request, response } = this.#keyResponses.shift()!
      await keys.onResponse(request, response, Date.now())
    }
    this.#keyTurnAt = Infinity
    return this.#decryption.takeTurn((frame) => this.#decryptFrame(frame, keys))
  }

  async #processBatch(): Promise<void> {
    const keys = (this.#keys ??= await this.#loadKeys())
    await keys.joinListed(this.#encrypted.splice(0), Date.now())
    const events: CoreEvent[] = []
    const actions: Action[] = []
    if (this.#isKeyTurnDue) {
      for (const frame of await this.#takeKeyTurn(keys))
        actions.push(...this.#core.handle({ kind: 'frame', frame }, Date.now()))
    } else if (this.#outboxDirty) {
      this.#outboxDirty = false
      const { messages, ops } = await this.store.outbox()
      const dropped = messages.some(({ relation }) => relation)
        ? await this.store.dropObsoleteRelations()
        : []
      if (dropped.length > 0) {
        this.#outboxDirty = true
        return this.listener.onStoreChanged(dropped)
      }
      await this.#loadContacts(keys)
      this.#onActivity(
        keys,
        messages.filter(({ place }) => place > this.#lastQueued),
      )
      this.#lastQueued = Math.max(this.#lastQueued, messages.at(-1)?.place ?? 0)
      this.#uploader.cancelDiscarded(messages)
      for (const { id, peer } of await this.store.encryptionRequests())
        await keys.requestEncryption(id, peer)
      events.push({ kind: 'outbox', messages: await keys.sendable(messages), ops })
    } else {
      this.#keyTurnAt = Math.min(this.#keyTurnAt, monotonicNow() + TURN_MS)
      events.push(...this.#events.splice(0, batchLength(this.#events)))
    }
    if (events[0]?.kind === 'opened') {
      const old = this.#conn
      this.#conn = this.#opened.shift()
      old?.close()
    }
    const decrypt = (frame: ServerFrame) => this.#decryptFrame(frame, keys)
    this.#decryption.beginBatch()
    for (const event of events) {
      if (event.kind === 'opened' || event.kind === 'closed') {
        this.#caughtUp = false
        this.#decryption.clear()
      }
      if (event.kind === 'encrypt') keys.retryNow(event.conversation)
      if (
        event.kind === 'syncBackup' ||
        (event.kind === 'frame' && event.frame.type === 'caughtUp')
      )
        void this.#backup.runNow()
      const read =
        event.kind === 'frame'
          ? { ...event, frame: await this.#decryption.admit(event.frame, decrypt) }
          : event
      actions.push(...this.#core.handle(read, Date.now()))
    }
    const entries = await this.#encryptSends(actions, keys)
    keys.isReady = this.#isReady && keys.crossSigning !== undefined
    for (const [user, devices] of this.#listings) keys.removeSignedOut(user, devices)
    this.#listings.clear()
    const requests = await this.#collectKeyRequests(keys)
    const rows = keys.takeChanges()
    const unapproved = keys.watcher.takeSeen()
    if (rows.length > 0)
      entries.push(
        { type: 'keys', rows, unapproved },
        ...keys
          .stalledConversations()
          .map((conversation) => ({ type: 'encryptionStalled' as const, conversation })),
      )
    if (this.#stopped) return
    const result =
      entries.length > 0
        ? await this.store.record(entries, this.me, this.session.device, () => this.#stopped)
        : undefined
    if (result && entries.some((entry) => entry.type !== 'resume'))
      this.listener.onStoreChanged(result.updates)
    if (result) this.#backup.wake()
    await this.#addUnreadableRanges(actions)
    if (this.#stopped) return
    if (result?.rewritten) this.#keys = undefined
    for (const id of entries.flatMap((entry) => joinedConversations(entry, this.me)))
      this.#awaitingList.set(id, 0)
    const heads = entries.flatMap((entry) => (entry.type === 'heads' ? entry.heads : []))
    if (heads.length > 0)
      void this.#onChannelHeads(heads).catch((error: unknown) => this.listener.onError(error))
    else if (
      result?.updates.some(({ type, event }) => type === 'conversation' && event.type === 'added')
    )
      void this.#syncList()
    if (result?.updates.some(setsGroupRetention)) this.#expiry.onRetentionChanged()
    for (const action of actions) this.#execute(action)
    if (this.#conn && this.#opened.length === 0 && this.#decryption.needsRedelivery) {
      this.#disconnect()
      this.#events.push({ kind: 'closed', code: 0 })
    }
    for (const request of requests) void this.#runKeyRequest(request)
    const received = entries.flatMap((entry) => (entry.type === 'messages' ? entry.messages : []))
    this.#onActivity(keys, received)
    for (const { conversation } of received.filter(isHandshake)) {
      for (const user of keys.checkedUsers(conversation)) this.#poller.onHandshake(user)
    }
    this.#pollDevices(keys)
    if (
      entries.some((entry) => OUTBOX_RECORD_TYPES.has(entry.type)) ||
      events.some((event) => event.kind === 'uploaded')
    )
      this.#outboxDirty = true
    if (result?.updates.some(({ type }) => type === 'deleted')) this.#outboxDirty = true // An edit of it may be queued.
  }

  /**
   * Loads the keys. A conversation known to be encrypted stays so for every session of this
   * browser, whatever a node claims.
   */
  async #loadKeys(): Promise<Keys> {
    const [rows, all] = await Promise.all([this.store.keys(), this.store.conversations()])
    this.#encrypted = all.filter((row) => row.encrypted)
    const keys = new Keys(this.session, loadMls, rows)
    await this.#loadContacts(keys)
    return keys
  }

  async #loadContacts(keys: Keys): Promise<void> {
    const { contacts, approval } = await this.store.contacts.snapshot()
    keys.setContacts(contacts)
    keys.crossSigning = approval && {
      identity: keyPairOf(contacts.find(({ user }) => user === this.me)),
      approvalId: approvalIdOf(approval.code),
      grants: approval.grants.map(({ data }) => data),
    }
  }

  #onActivity(keys: Keys, messages: { conversation: ConversationId }[]): void {
    for (const id of new Set(messages.map(({ conversation }) => conversation))) {
      for (const user of keys.checkedUsers(id)) this.#poller.onActivity(user, Date.now())
    }
  }

  get #canPoll(): boolean {
    return this.#isReady && this.#caughtUp && this.#keyRequestsInFlight < KEY_REQUESTS_MAX
  }

  #pollDevices(keys: Keys): void {
    this.#poller.setPolled(keys.watcher.unapprovedUsers())
    while (this.#canPoll) {
      const user = this.#poller.next(Date.now())
      if (user === undefined) return
      void this.#readDevices(user)
    }
  }

  async #readDevices(user: string): Promise<void> {
    this.#keyRequestsInFlight += 1
    const devices = await this.#directory.refresh(this.me, user).catch(() => undefined)
    this.#keyRequestsInFlight -= 1
    if (devices) this.#listings.set(user, devices)
    // Another user's devices are read again on the next activity, but this device publishes nothing without its own user's.
    this.#poller.onResponse(user, { retry: !devices && user === this.me })
    this.dispatch({ kind: 'tick' })
  }

  /** Every read confirmation passes here, after the batch's messages are stored, whatever caused it. */
  async #addUnreadableRanges(actions: Action[]): Promise<void> {
    for (const action of actions) {
      if (action.type !== 'sendFrame' || action.frame.type !== 'confirm' || !action.frame.read)
        continue
      action.frame.unreadable = await this.store.unreadable(
        action.frame.conversation,
        action.frame.seq,
        this.me,
      )
    }
  }

  /** Passes an incoming frame through the encryption layer. */
  async #decryptFrame(frame: ServerFrame, keys: Keys): Promise<ServerFrame> {
    switch (frame.type) {
      case 'deliver':
        return { ...frame, messages: await keys.decryptIncoming(frame.messages, Date.now()) }
      case 'page':
        return { ...frame, messages: keys.sanitizeHistory(frame.messages) }
      case 'changes':
        return { ...frame, changes: keys.processChanges(frame.changes) }
      case 'caughtUp':
        this.#caughtUp = true
        return frame
      case 'welcome':
        this.#isHistoryUnchecked = true
        void this.#loadCrypto()
        return frame
      default:
        return frame
    }
  }

  /**
   * Encrypts the batch's first-attempt sends and returns its records. A ciphertext is reused until
   * the node responds.
   */
  async #encryptSends(actions: Action[], keys: Keys): Promise<StoreRecord[]> {
    const entries = actions.flatMap((action) => (action.type === 'record' ? [action.entry] : []))
    const now = Date.now()
    const handshakes: Message[] = []
    for (const entry of entries) {
      if (entry.type === 'stored')
        handshakes.push(...[keys.onStored(entry.id, entry.seq, entry.at) ?? []].flat())
      if (entry.type === 'failed') keys.onRefused(entry.id, undefined, entry.problem, now)
      if (entry.type === 'ciphertextRefused')
        keys.onRefused(entry.id, entry.conversation, entry.problem, now)
    }
    if (handshakes.length > 0) entries.push({ type: 'messages', messages: handshakes })
    // A node that answers a request before it is sent can put several attempts of one message in a batch.
    const untried = new Set(entries.flatMap((entry) => (entry.type === 'tried' ? entry.id : [])))
    const undone = new Set<string>()
    for (const [at, action] of [...actions.entries()].reverse()) {
      if (action.type !== 'sendFrame' || action.frame.type !== 'send') continue
      const { message, tag } = action.frame
      if (message.sealed || !untried.has(message.id)) continue // A retry is sent unchanged.
      if (keys.canSend(message.conversation)) {
        const sealed = await keys.encrypt(message)
        if (sealed) entries.push({ type: 'encrypted', id: message.id, sealed })
        if (sealed) message.sealed = sealed
      } else {
        // The keys changed since it was queued: undo the attempt and requeue it.
        undone.add(message.id)
        actions.splice(at, 1)
        message.tried = false
        this.#events.push({ kind: 'frame', frame: { type: 'sent', tag, problem: KEYS_PENDING } })
        this.#outboxDirty = true
      }
    }
    return entries.filter((entry) => entry.type !== 'tried' || !undone.has(entry.id))
  }

  async #collectKeyRequests(keys: Keys): Promise<KeyRequest[]> {
    const requests: KeyRequest[] = []
    while (
      this.#caughtUp &&
      this.#keyRequestsInFlight + this.#keyResponses.length + requests.length < KEY_REQUESTS_MAX
    ) {
      const request = await keys.nextRequest(Date.now(), (id) => this.#decryption.has(id))
      if (!request) break
      requests.push(request)
    }
    this.#keyRequestsInFlight += requests.length
    return requests
  }

  async #runKeyRequest(request: KeyRequest): Promise<void> {
    const response = await this.rest.executeKeyRequest(request, this.me)
    await this.#keys?.precompute(request, response)
    this.#keyRequestsInFlight -= 1
    this.#keyResponses.push({ request, response })
    this.#wake()
  }

  #execute(action: Action): void {
    switch (action.type) {
      case 'record':
        break
      case 'sendFrame':
        this.#conn?.send(action.frame)
        break
      case 'dial':
        void this.#dial(action.addresses)
        break
      case 'disconnect':
        this.#disconnect()
        break
      case 'invalidateToken':
        this.rest.invalidateToken(this.#token)
        break
      case 'refreshToken':
        void this.#refreshToken()
        break
      case 'upload':
        void this.#upload(action.message)
        break
      case 'syncList':
        void this.#syncList()
        break
      case 'emit':
        this.listener.onLiveEvent(
          action.update.kind === 'connection'
            ? { ...action.update, ...this.#connectionInfo() }
            : action.update,
        )
    }
  }

  #connectionInfo(): Partial<Pick<Connection, 'transport' | 'origin'>> {
    return this.#conn ? { transport: this.#conn.transport, origin: this.#conn.origin } : {}
  }

  /** Closes the connection without waiting; its close event is ignored. */
  #disconnect(): void {
    const conn = this.#conn
    this.#conn = undefined
    conn?.close()
  }

  async #dial(addresses: string[]): Promise<void> {
    let conn: Connection | undefined
    try {
      const origins = addresses.map((address) =>
        address ? `https://${address}` : this.rest.origin,
      )
      conn = await connect(origins, (origin) => this.rest.webTransport(origin), this.network)
      // Refresh the token, if due, at the node that responded.
      const session = await this.rest.session(conn.origin)
      const resume = await this.store.resumeToken()
      // Another device's session gets its own engine.
      if (session?.device === this.session.device && !this.#stopped)
        this.#attach(conn, session, resume)
      else conn.close()
    } catch (error) {
      conn?.close()
      this.dispatch({
        kind: 'dialFailed',
        problem: error instanceof SynodError ? error.problem : undefined,
      })
      // A network may pass requests but no connection, and a new device has nothing else to show.
      if (!(await this.store.isListSynced().catch(() => true))) void this.#syncList()
    }
  }

  #attach(conn: Connection, session: Session, resume: string): void {
    this.#token = session.access
    this.#opened.push(conn)
    // Behind its successor's `opened`, a frame would overtake those that the decryption queue forgets there.
    conn.onFrame = (frame) => {
      if (conn === this.#conn && this.#opened.length === 0) this.dispatch({ kind: 'frame', frame })
    }
    conn.onClose = (code) => {
      if (conn !== this.#conn) return
      this.#conn = undefined
      this.dispatch({ kind: 'closed', code })
    }
    this.dispatch({
      kind: 'opened',
      token: session.access,
      resume,
      renewAt: session.renewAt,
      transport: conn.transport,
    })
  }

  /** Refreshes the access token for all tabs. */
  async #refreshToken(): Promise<void> {
    const session = await this.rest.session().catch(() => undefined)
    if (session?.device !== this.session.device) return
    // A connection ends with an issuer's token, but outlives the access token of a session.
    if (!session.refresh && session.access !== this.#token) {
      this.#token = session.access
      this.#conn?.send({ type: 'hello', token: session.access, resume: '' })
    }
    this.dispatch({ kind: 'tokenRefreshed', renewAt: session.renewAt })
  }

  async #onChannelHeads(heads: ChannelHead[]): Promise<void> {
    this.#scheduleListSync(LIST_DEBOUNCE_MS) // A head has no name and no preview.
    for (const { conversation, last } of heads) {
      const known = (await this.store.conversation(conversation))?.last ?? 0
      this.#checkHistoryEnd(conversation, known, last)
    }
  }

  #checkHistoryEnd(conversation: ConversationId, known: number, reported: number): void {
    // The node lags, or the cluster was restored and has lost messages. A page shows which.
    if (known > reported) this.dispatch({ kind: 'fetch', conversation, before: known + 1 })
  }

  #scheduleListSync(delay: number): void {
    clearTimeout(this.#listTimer)
    if (this.#conn && !this.#stopped)
      this.#listTimer = setTimeout(() => void this.#syncList(), delay)
  }

  /** Fetches the list again if it lacks a conversation that this user has joined. */
  #checkListed(all: Conversation[], complete: boolean): void {
    for (const { id } of all) this.#awaitingList.delete(id)
    let fewest = Infinity
    for (const [id, attempts] of this.#awaitingList) {
      if (!complete || attempts + 1 >= LIST_ATTEMPTS_MAX)
        this.#awaitingList.delete(id) // Its next message adds it.
      else {
        this.#awaitingList.set(id, attempts + 1)
        fewest = Math.min(fewest, attempts + 1)
      }
    }
    if (fewest !== Infinity) this.#scheduleListSync(LIST_DEBOUNCE_MS * 2 ** fewest)
  }

  /** Fetches this user's role in each channel where it is not known, one at a time. */
  async #fetchRoles(rows: Conversation[]): Promise<void> {
    const wanted = rows.filter(needsRole)
    if (wanted.length === 0) return
    if (this.#isFetchingRoles) return this.#scheduleListSync(LIST_RETRY_DELAY_MS)
    this.#isFetchingRoles = true
    for (const { id, peer, changes } of wanted) {
      try {
        const channel = await this.rest.group(peer.name)
        if (this.#stopped) return
        await this.store.saveRole(id, channel, changes)
        this.listener.onStoreChanged([])
      } catch (error) {
        if (this.#stopped) return
        if (!(error instanceof SynodError) || error.retryable)
          this.#scheduleListSync(LIST_RETRY_DELAY_MS)
      }
    }
    this.#isFetchingRoles = false
  }

  /** Any user can cause this with a rename, so one fetch runs at a time. A new connection does not wait for the old node. */
  async #syncList(): Promise<void> {
    if (this.#listSync && this.#listSync.conn === this.#conn) {
      this.#listSync.isStale = true
      return
    }
    const sync = { conn: this.#conn, isStale: false }
    this.#listSync = sync
    await this.#fetchList()
    if (this.#listSync !== sync) return
    this.#listSync = undefined
    if (sync.isStale && !this.#stopped) void this.#syncList()
  }

  async #fetchList(): Promise<void> {
    clearTimeout(this.#listTimer)
    try {
      const { all, complete, unavailable } = await this.rest.conversations(this.me)
      if (this.#stopped) return
      const updates = await this.store.mergeList(all, complete, Date.now(), () => this.#stopped)
      this.#encrypted = all.filter((row) => row.encrypted)
      this.dispatch({ kind: 'tick' })
      this.listener.onStoreChanged(updates)
      this.#backup.wake()
      this.#checkListed(all, complete)
      const rows = await this.store.conversations()
      void this.#fetchRoles(rows)
      this.#expiry.onListFetched(rows)
      // Confirm reads that happened offline, possibly in a tab that has since closed.
      const local = new Map(rows.map((row) => [row.id, row.read]))
      for (const { id, read } of all) {
        const seq = local.get(id) ?? 0
        if (seq > read) this.dispatch({ kind: 'read', conversation: id, seq })
      }
      if (unavailable) this.#scheduleListSync(LIST_RETRY_DELAY_MS)
      if (this.#isHistoryUnchecked) {
        this.#isHistoryUnchecked = unavailable
        const known = new Map(rows.map((row) => [row.id, row.last]))
        for (const { id, last } of all) this.#checkHistoryEnd(id, known.get(id) ?? 0, last)
      }
    } catch {
      this.#scheduleListSync(LIST_RETRY_DELAY_MS)
    }
  }

  async #upload(message: OutgoingMessage): Promise<void> {
    const problem = await this.#uploader.upload(message, () => {
      // The keys may not be loaded yet, and a handshake may have ended them since the previous file.
      const isEncrypted = this.#keys?.encryptsFiles(message.conversation)
      if (isEncrypted === undefined) throw new SynodError(KEYS_PENDING)
      return isEncrypted
    })
    this.dispatch({ kind: 'uploaded', message, problem })
  }
}

const KEYS_PENDING = localProblem('keys_pending', 'The conversation keys are being updated.', {
  retryable: true,
})

function setsGroupRetention({ type, event }: StoreUpdate): boolean {
  return (
    type === 'conversation' &&
    event.change?.what.kind === 'retention' &&
    event.conversation.kind !== 'direct'
  )
}

/** Returns how many events the next batch has. It ends before an `opened`, so that its frames go to the connection they are meant for. */
function batchLength(events: CoreEvent[]): number {
  let messages = 0
  for (const [at, event] of events.entries()) {
    if (
      at === BATCH_EVENTS_MAX ||
      messages >= BATCH_MESSAGES_MAX ||
      (at > 0 && event.kind === 'opened')
    )
      return at
    if (event.kind === 'frame' && event.frame.type === 'deliver')
      messages += event.frame.messages.length
  }
  return events.length
}

/** Returns the conversations in which a record shows that `me` is a member, possibly a new one. */
function joinedConversations(entry: StoreRecord, me: string): ConversationId[] {
  if (entry.type === 'heads') return entry.heads.map((head) => head.conversation)
  if (entry.type !== 'changes') return []
  return entry.changes
    .filter(({ what }) => what.kind === 'added' && what.members.includes(me))
    .map((change) => change.conversation)
}
