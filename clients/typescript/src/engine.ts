// The IO driver in the leader tab: feeds events to the core and executes its actions. Each batch's
// records are persisted before any of its frames is sent.

import { BackupSync } from './backup/sync.js'
import { TIMER_MS_MAX } from './bounds.js'
import { Core, type Action, type StoreRecord, type CoreEvent, type LiveEvent } from './core.js'
import { connect, type Connection } from './connection.js'
import { localProblem, SynodError, type Problem } from './errors.js'
import { Uploader } from './files/uploader.js'
import { deriveConversationId, group, type ConversationId } from './ids.js'
import { DecryptionQueue, TURN_MS } from './keys/decryption-queue.js'
import { keyCaller, KeyCalls, type KeyCall, type KeyResult } from './keys/calls.js'
import { Keys, type NumberedRequest } from './keys/keys.js'
import type { KeyResponse } from './keys/requests.js'
import { EncryptedScan } from './list/encrypted-scan.js'
import type { MergedEntry } from './list/store.js'
import { UnansweredReads } from './list/unanswered-reads.js'
import { ListSync } from './list/sync.js'
import type { Network } from './network.js'
import {
  type Change,
  type Head,
  type Conversation,
  type Message,
  type OutgoingMessage,
} from './records.js'
import type { RestClient } from './rest.js'
import { monotonicNow } from './runtime.js'
import type { Session, Store, StoreUpdate } from './store.js'
import type { ServerFrame } from './wire.js'

/**
 * The maximum number of events in a batch. Events are batched so that a burst of frames needs only
 * one store transaction.
 */
const BATCH_EVENTS_MAX = 64
/**
 * A batch ends once it has this many delivered messages. That way, the first part of a backlog is
 * shown and confirmed while the rest is still being decrypted.
 */
const BATCH_MESSAGES_MAX = 512
/** Delay after a store failure, such as a full disk. */
const STORE_RETRY_DELAY_MS = 1_000
/** The types of records that may change the unread total. */
const UNREAD_RECORD_TYPES = new Set<StoreRecord['type']>([
  'heads',
  'read',
  'left',
  'listFlags',
  'entryChanged',
])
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
/**
 * Loading the encryption module waits for the conversation list to arrive. This is the longest that
 * it waits, counted from when the backlog of messages has been delivered.
 */
const MODULE_DELAY_MS = 2_000

export interface EngineListener {
  onStoreChanged(updates: StoreUpdate[]): void
  onError(error: unknown): void
  onLiveEvent(update: LiveEvent): void
}

export class Engine {
  readonly #core = new Core(Math.random)
  readonly #list: ListSync
  readonly #scan: EncryptedScan
  readonly #uploader: Uploader
  #events: CoreEvent[] = []
  readonly #decryption = new DecryptionQueue(
    (message) => this.#core.onDeliveryDelayed(message),
    monotonicNow,
    () => this.#keys?.canReceive ?? false,
  )
  /** Connections whose `opened` events are still queued, in order. */
  readonly #opened: Connection[] = []
  #conn: Connection | undefined
  /** The access token that the connection was opened with. */
  #token = ''
  #outboxDirty = true
  #running: Promise<void> | undefined
  /**
   * The encrypted conversations whose outgoing messages are held in the outbox until the
   * conversation's backlog has been decrypted.
   */
  #behind = new Set<ConversationId>()
  #stopped = false
  #timer: ReturnType<typeof setTimeout> | undefined
  /**
   * The device's encryption state. It is discarded when a batch fails, and then reloaded from the
   * store.
   */
  #keys: Keys | undefined
  /**
   * Whether the node has delivered the backlog of messages. After that, keys that are still missing
   * will not arrive by themselves and must be requested.
   */
  #caughtUp = false
  #keyRequestsInFlight = 0
  readonly #keyResponses: { request: NumberedRequest; response: KeyResponse }[] = []
  readonly #keyCalls = new KeyCalls()
  /** When the engine last asked `#keys` which requests it needs to send, by the monotonic clock. */
  #keysFinishedAt = 0
  /**
   * The latest time at which the next turn of encryption work starts.
   *
   * Encryption work takes turns with other events. It waits while events are queued, but only until
   * this time. The time is set when the first event after the previous turn is handled.
   */
  #keyTurnAt = Infinity
  /** Encrypted conversations that `#keys` may not know about yet. */
  readonly #encrypted: Conversation[] = []
  /**
   * Whether the cluster forbids encryption, as it reported on the last connection. Undefined before
   * the first connection.
   */
  #isEncryptionForbidden: boolean | undefined
  /**
   * Whether the data for the application's first screen has arrived, or the wait for it has timed
   * out. The encryption module can then be downloaded without competing with that data.
   */
  #hasFirstScreen = false
  #moduleTimer: ReturnType<typeof setTimeout> | undefined
  /**
   * The error code that was last reported to the application for a failure to load the encryption
   * module.
   */
  #reportedFailure: string | undefined
  readonly #backup: BackupSync
  readonly #unansweredReads = new UnansweredReads()

  constructor(
    private readonly session: Session,
    private readonly store: Store,
    private readonly rest: RestClient,
    private readonly network: Network,
    private readonly listener: EngineListener,
    private readonly skipsBacklog: boolean,
  ) {
    this.#list = new ListSync(session.user, store, rest, {
      isConnected: () => this.#conn !== undefined,
      onStoreChanged: (updates) => {
        if (updates.some(isDeparture)) this.reloadOutbox()
        this.#backup.wake()
        listener.onStoreChanged(updates)
      },
      onMerged: (entries) => this.#onMerged(entries),
      readsAnswered: async (conversation) => {
        await this.flush()
        await this.#unansweredReads.answered(conversation)
      },
      onSynced: () => {
        this.#onFirstScreen()
        this.#scan.start()
        this.#inBackground(this.#confirmOfflineReads())
      },
    })
    this.#scan = new EncryptedScan(session.user, store, rest.list, {
      isIdle: () =>
        this.#keys?.keyring.isWanted === this.#keys?.keyring.isReady &&
        !this.#keys?.keyring.failure &&
        this.#caughtUp &&
        this.#keyRequestsInFlight === 0,
      join: (entries) => this.#join(entries),
    })
    const callKeys = keyCaller((call) => this.callKeys(call))
    this.#backup = new BackupSync(session.user, store.backup, rest, callKeys, {
      onChanged: () => listener.onStoreChanged([]),
      onError: (error) => listener.onError(error),
    })
    this.#backup.wake()
    this.#uploader = new Uploader(store, rest, (update) => listener.onLiveEvent(update))
    this.dispatch({ kind: 'tick' })
  }

  get me(): string {
    return this.session.user
  }

  #onFirstScreen(): void {
    if (this.#hasFirstScreen) return
    this.#hasFirstScreen = true
    this.dispatch({ kind: 'tick' })
  }

  /** Whether, as far as this device knows, the user has no need for the encryption module. */
  #isEncryptionUnused(keys: Keys): boolean {
    return this.#isEncryptionForbidden === true && !keys.hasEncrypted && !keys.keyring.isWanted
  }

  /**
   * Loads the encryption module at once if anything is waiting for it. Otherwise loads it once the
   * data for the application's first screen has arrived.
   *
   * Even a device that does not need the module yet must publish a key package, so that others can
   * add the device to encrypted conversations.
   */
  #loadModuleIfDue(keys: Keys): void {
    const isAwaited = !this.#keyCalls.isEmpty || (!keys.canReceive && !this.#decryption.isEmpty)
    const isKnown = this.#hasFirstScreen && this.#isEncryptionForbidden !== undefined
    if (isAwaited || (isKnown && !this.#isEncryptionUnused(keys))) keys.need()
  }

  #onModuleLoaded(): void {
    const failure = this.#keys?.keyring.failure
    // If the runtime does not support encryption, that is only reported as an error once a call
    // needs encryption.
    const isExpected = failure?.code === 'crypto_unavailable' && !failure.retryable
    if (failure && !isExpected && failure.code !== this.#reportedFailure && !this.#stopped)
      this.listener.onError(failure)
    this.#reportedFailure = failure?.code
    this.reloadOutbox()
  }

  /** Runs a call of the encryption module, and resolves once its effects are stored. */
  callKeys(call: KeyCall): Promise<KeyResult> {
    // If nothing is encrypted, looking at the list of devices must not trigger a download of the
    // encryption module.
    if (call.method === 'observeDevices' && this.#keys && this.#isEncryptionUnused(this.#keys))
      return Promise.resolve({ value: undefined })
    const result = this.#keyCalls.add(call)
    if (this.#stopped) this.#keyCalls.fail()
    this.#keys?.keyring.load()
    this.dispatch({ kind: 'tick' })
    return result
  }

  dispatch(event: CoreEvent): void {
    if (event.kind === 'list') return this.#list.request(event.request)
    this.#events.push(event)
    this.#wake()
  }

  /** Signals that some tab changed the outbox, or asked for encryption. */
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
    this.#list.stop()
    this.#scan.stop()
    clearTimeout(this.#timer)
    this.#uploader.stop()
    for (const conn of this.#opened) conn.close()
    this.#disconnect()
    clearTimeout(this.#moduleTimer)
    await this.#running
    this.#keyCalls.fail()
    this.#keys?.keyring.close()
  }

  #wake(): void {
    this.#running ??= Promise.resolve().then(() => this.#run())
  }

  async #run(): Promise<void> {
    while (!this.#stopped && (this.#outboxDirty || this.#events.length > 0 || this.#hasKeyWork)) {
      try {
        await this.#processBatch()
      } catch (error) {
        // Nothing from the failed batch has been confirmed, so a new connection delivers it again.
        this.listener.onError(error)
        this.#keys?.keyring.close()
        this.#keys = undefined
        this.#keyResponses.length = 0
        this.#keyCalls.fail(NOT_STORED)
        this.#decryption.clear()
        this.#outboxDirty = true
        this.#disconnect()
        // Drop the queued frames. Handling them would advance the cursors past the messages that
        // the failed batch did not store.
        this.#events = this.#events.filter((event) => event.kind !== 'frame')
        this.#events.push({ kind: 'closed', code: 0 })
        await new Promise((resolve) => setTimeout(resolve, STORE_RETRY_DELAY_MS))
      }
    }
    this.#running = undefined
    clearTimeout(this.#timer)
    const now = monotonicNow()
    const keysAt = this.#caughtUp
      ? (this.#keys?.wakeAt(this.#keysFinishedAt) ?? Infinity)
      : Infinity
    const wait = Math.min(this.#core.wakeAt - Date.now(), keysAt - now)
    if (!this.#stopped && wait !== Infinity)
      this.#timer = setTimeout(
        () => this.dispatch({ kind: 'tick' }),
        Math.min(TIMER_MS_MAX, Math.max(10, wait)),
      )
  }

  get #hasKeyWork(): boolean {
    const keys = this.#keys
    if (!keys) return false
    const canDecrypt = keys.canReceive && !this.#decryption.isEmpty
    return this.#keyResponses.length > 0 || canDecrypt || keys.keyring.hasWork
  }

  /**
   * Whether pending encryption work should run now. Other users can make that work expensive, so it
   * takes turns with the handling of other events.
   */
  get #isKeyTurnDue(): boolean {
    return (
      this.#hasKeyWork &&
      !this.#outboxDirty &&
      (this.#events.length === 0 || monotonicNow() >= this.#keyTurnAt)
    )
  }

  /**
   * Runs one turn of encryption work. It first handles responses to key requests, for one time
   * slice. It then decrypts waiting frames for another time slice, and returns those frames.
   */
  async #takeKeyTurn(keys: Keys): Promise<ServerFrame[]> {
    const end = monotonicNow() + TURN_MS
    while (this.#keyResponses.length > 0 && monotonicNow() < end) {
      const { request, response } = this.#keyResponses.shift()!
      await keys.onResponse(request, response)
      this.#outboxDirty = true
    }
    this.#keyTurnAt = Infinity
    if (!keys.canReceive) return []
    return this.#decryption.takeTurn((frame) => this.#decryptFrame(frame, keys))
  }

  async #processBatch(): Promise<void> {
    const keys = (this.#keys ??= await Keys.open(this.session, this.store.keys, () =>
      this.#onModuleLoaded(),
    ))
    const wasReady = keys.keyring.isReady
    await keys.begin()
    if (keys.keyring.isReady !== wasReady) this.#outboxDirty = true
    await this.#keyCalls.run(keys.keyring)
    await keys.joinListed(this.#encrypted.splice(0))
    const events: CoreEvent[] = []
    const actions: Action[] = []
    if (this.#isKeyTurnDue) {
      for (const frame of await this.#takeKeyTurn(keys))
        actions.push(...this.#core.handle({ kind: 'frame', frame }, Date.now()))
    } else if (this.#outboxDirty) {
      this.#outboxDirty = false
      events.push(...(await this.#loadOutbox(keys)))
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
        this.#unansweredReads.onClosed()
        this.#outboxDirty = true // Encrypted conversations catch up first.
      }
      if (
        event.kind === 'syncBackup' ||
        (event.kind === 'frame' && event.frame.type === 'caughtUp')
      )
        void this.#backup.runNow()
      if (event.kind === 'frame' && event.frame.type === 'confirmed')
        this.#unansweredReads.onAnswered(event.frame.tag)
      const read =
        event.kind === 'frame'
          ? { ...event, frame: await this.#decryption.admit(event.frame, decrypt) }
          : event
      actions.push(...this.#core.handle(read, Date.now()))
    }
    const entries = await this.#encryptSends(actions, keys)
    this.#loadModuleIfDue(keys)
    const { update, requests } = await this.#finishKeys(keys)
    if (update) entries.push({ type: 'keys', update })
    if (this.#stopped) return
    const result =
      entries.length > 0
        ? await this.store.record(entries, this.me, this.session.device, () => this.#stopped)
        : undefined
    if (entries.some(changesUnread)) this.#list.onUnreadChanged()
    if (result && entries.some((entry) => entry.type !== 'resume'))
      this.listener.onStoreChanged(result.updates)
    if (result) this.#backup.wake()
    await this.#prepareReadConfirmations(actions, events)
    if (this.#stopped) return
    this.#keyCalls.answer()
    keys.onRewritten(result?.rewritten ?? [])
    if (result?.rewritten.length) this.#outboxDirty = true
    if (result) this.#inBackground(this.#onRecorded(entries, result.updates))
    for (const action of actions) this.#execute(action)
    if (this.#conn && this.#opened.length === 0 && this.#decryption.needsRedelivery) {
      this.#disconnect()
      this.#events.push({ kind: 'closed', code: 0 })
    }
    for (const request of requests) void this.#runKeyRequest(request, keys)
    if (
      entries.some((entry) => OUTBOX_RECORD_TYPES.has(entry.type)) ||
      events.some((event) => event.kind === 'uploaded')
    )
      this.#outboxDirty = true
    if (result?.updates.some(({ type }) => type === 'deleted')) this.#outboxDirty = true // An edit of it may be queued.
    if (result?.updates.some(isDeparture)) this.#outboxDirty = true
    if ([...this.#behind].some((id) => !this.#isBehind(id, keys))) this.#outboxDirty = true
  }

  /**
   * Loads the outbox and returns the event that passes it to the core. Returns no event if the
   * outbox changed in the process and has to be loaded again.
   */
  async #loadOutbox(keys: Keys): Promise<CoreEvent[]> {
    const { messages, ops } = await this.store.outbox.all()
    const dropped = messages.some(({ relation }) => relation)
      ? await this.store.outbox.dropObsoleteRelations()
      : []
    if (dropped.length > 0) {
      this.#outboxDirty = true
      this.listener.onStoreChanged(dropped)
      return []
    }
    this.#uploader.cancelDiscarded(messages)
    const sendable = await this.#sendable(messages, keys)
    return sendable ? [{ kind: 'outbox', messages: sendable, ops }] : []
  }

  /**
   * Returns the handshakes and the queued messages that can be sent now. Returns undefined if a
   * message was marked as failed, in which case the caller has to load the outbox again.
   */
  async #sendable(messages: OutgoingMessage[], keys: Keys): Promise<OutgoingMessage[] | undefined> {
    const waiting = messages.filter(({ failed }) => !failed)
    const rows = await this.store.conversations.some(
      waiting.map(({ conversation }) => conversation),
    )
    const requests = await this.store.keys.requests()
    // A request for encryption may have been cancelled since the outbox was read, and the
    // cancellation may have marked some of these messages as failed. If so, the outbox must be
    // reloaded.
    const cancelled = requests.filter(({ isCancelled }) => isCancelled)
    if (cancelled.length > 0 && waiting.length > 0 && (await this.#hasFailedSince(waiting))) {
      this.#outboxDirty = true
      return undefined
    }
    await keys.handleRequests(requests)
    const sendable = await keys.sendable(messages, rows)
    // Mark a message as failed if it waits for keys that will never arrive, because the user has
    // left the conversation or encryption was refused. The client must do this itself: such a
    // message is never sent, so the cluster never gets to refuse it.
    const entries = rows.flatMap(({ id, left, encryptionRefused }) => {
      const own = () => waiting.filter(({ conversation }) => conversation === id)
      if (left && !keys.canSend(id) && !keys.isUndecided(id)) return failAll(own(), NOT_A_MEMBER)
      if (!encryptionRefused) return []
      return failAll(
        own().filter(({ tried }) => !tried),
        encryptionRefused,
      )
    })
    if (entries.length > 0) {
      const { updates } = await this.store.record(
        entries,
        this.me,
        this.session.device,
        () => this.#stopped,
      )
      if (updates.length > 0) this.#outboxDirty = true
      this.listener.onStoreChanged(updates)
      return undefined
    }
    this.#behind = new Set(rows.map(({ id }) => id).filter((id) => this.#isBehind(id, keys)))
    const held = new Set(waiting.filter(({ conversation }) => this.#behind.has(conversation)))
    return sendable.filter((message) => !held.has(message))
  }

  async #hasFailedSince(waiting: OutgoingMessage[]): Promise<boolean> {
    const failed = (await this.store.outbox.all()).messages.filter(({ failed }) => failed)
    return failed.some(({ id }) => waiting.some((message) => message.id === id))
  }

  /**
   * Whether the conversation may have messages that this device has not processed yet. Those may
   * change its keys, so its outgoing messages must wait.
   */
  #isBehind(id: ConversationId, keys: Keys): boolean {
    return keys.hasKeys(id) && (!this.#caughtUp || this.#decryption.has(id))
  }

  /**
   * Prepares the batch's read confirmations, after its messages are stored. Every read confirmation
   * passes through here.
   *
   * If a confirmation reports a new read, this adds the ranges of messages that the device could
   * not decrypt. If it only repeats an earlier read, this turns it into a confirmation of delivery.
   */
  async #prepareReadConfirmations(actions: Action[], events: CoreEvent[]): Promise<void> {
    const justRead = new Set(
      events.flatMap((event) => (event.kind === 'read' ? event.conversation : [])),
    )
    for (const action of actions) {
      if (action.type !== 'sendFrame' || action.frame.type !== 'confirm' || !action.frame.read)
        continue
      const { frame } = action
      const row = await this.store.conversations.get(frame.conversation)
      // Do not send this confirmation as a read if that would wrongly remove an unread mark. The
      // core repeats its confirmations on each new connection, even if the user has read nothing
      // new. Meanwhile, another device may have marked the conversation as unread, and a repeated
      // read would remove that mark.
      const keepsMark = row?.markedUnread && !justRead.has(frame.conversation)
      if (keepsMark || frame.seq <= (row?.acknowledgedRead ?? 0)) {
        frame.read = false
        continue
      }
      this.#unansweredReads.onSent(frame.tag, frame.conversation)
      frame.unreadable = await this.store.history.unreadable(frame.conversation, frame.seq, this.me)
    }
  }

  /** Passes an incoming frame through the encryption layer. */
  async #decryptFrame(frame: ServerFrame, keys: Keys): Promise<ServerFrame> {
    switch (frame.type) {
      case 'deliver':
        return { ...frame, messages: await keys.decryptIncoming(frame.messages) }
      case 'page':
        return { ...frame, messages: await keys.sanitizeHistory(frame.messages) }
      case 'changes':
        return { ...frame, changes: await keys.processChanges(frame.changes) }
      case 'caughtUp':
        this.#caughtUp = true
        this.#moduleTimer ??= setTimeout(() => this.#onFirstScreen(), MODULE_DELAY_MS)
        return frame
      case 'welcome':
        this.#isEncryptionForbidden = frame.encryptionForbidden ?? false
        // Retry loading the encryption module. Its download may have failed while the device was
        // offline.
        if (keys.keyring.failure?.retryable) keys.keyring.load()
        return frame
      default:
        return frame
    }
  }

  /**
   * Encrypts the messages that this batch sends for the first time, and returns the batch's store
   * records. Retries reuse the same ciphertext until the node responds.
   */
  async #encryptSends(actions: Action[], keys: Keys): Promise<StoreRecord[]> {
    const entries = actions.flatMap((action) => (action.type === 'record' ? [action.entry] : []))
    const handshakes: Message[] = []
    for (const entry of entries) {
      if (entry.type === 'stored') {
        const handshake = await keys.onStored(entry.id, entry.seq, entry.at)
        if (handshake) handshakes.push(handshake)
      }
      if (entry.type === 'failed') await keys.onRefused(entry.id, undefined, entry.problem)
      if (entry.type === 'ciphertextRefused')
        await keys.onRefused(entry.id, entry.conversation, entry.problem)
    }
    if (handshakes.length > 0) entries.push({ type: 'messages', messages: handshakes })
    // Collect the messages that this batch tries for the first time. One batch can contain several
    // attempts to send the same message, if a node answers a request before the client has actually
    // sent it.
    const untried = new Set(entries.flatMap((entry) => (entry.type === 'tried' ? entry.id : [])))
    const undone = new Set<string>()
    for (const [at, action] of [...actions.entries()].reverse()) {
      if (action.type !== 'sendFrame' || action.frame.type !== 'send') continue
      const { message, tag } = action.frame
      if (message.sealed || !untried.has(message.id)) continue // A retry is sent unchanged.
      const sealed = await keys.encrypt(message)
      if (sealed === 'plaintext') continue
      if (sealed) {
        entries.push({ type: 'encrypted', id: message.id, sealed })
        message.sealed = sealed
      } else {
        // The conversation's keys have changed since the message was queued, so undo the attempt
        // and queue the message again.
        undone.add(message.id)
        actions.splice(at, 1)
        message.tried = false
        this.#events.push({ kind: 'frame', frame: { type: 'sent', tag, problem: KEYS_PENDING } })
        this.#outboxDirty = true
      }
    }
    return entries.filter((entry) => entry.type !== 'tried' || !undone.has(entry.id))
  }

  async #finishKeys(keys: Keys): ReturnType<Keys['finish']> {
    const busy = this.#keyRequestsInFlight + this.#keyResponses.length
    const requestsMax = this.#caughtUp ? Math.max(0, KEY_REQUESTS_MAX - busy) : 0
    this.#keysFinishedAt = monotonicNow()
    return keys.finish(requestsMax, this.#decryption.conversations())
  }

  async #runKeyRequest(request: NumberedRequest, keys: Keys): Promise<void> {
    this.#keyRequestsInFlight += 1
    const response = await this.rest.keys.execute(request, this.me)
    // The refusal may mean that the conversation no longer exists. Fetch its list entry to find
    // out. Otherwise the messages that are queued for a deleted conversation would wait for keys
    // forever.
    if (response.kind === 'refused' && (request.kind === 'groupInfo' || request.kind === 'roster'))
      this.#list.fetchEntry(request.id, 'changed')
    this.#keyRequestsInFlight -= 1
    if (keys === this.#keys) this.#keyResponses.push({ request, response })
    else this.#events.push({ kind: 'tick' })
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
        this.rest.sessions.invalidateToken(this.#token)
        break
      case 'refreshToken':
        void this.#refreshToken()
        break
      case 'upload':
        void this.#upload(action.message)
        break
      case 'syncList':
        if (action.isNewConnection) this.#list.onConnected()
        else this.#list.sync()
        break
      case 'fetchEntry':
        this.#list.fetchEntry(action.conversation, action.reason)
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
    this.#unansweredReads.onClosed()
    conn?.close()
  }

  async #dial(addresses: string[]): Promise<void> {
    let conn: Connection | undefined
    try {
      const origins = addresses.map((address) =>
        address ? `https://${address}` : this.rest.transport.origin,
      )
      conn = await connect(origins, (origin) => this.rest.webTransport(origin), this.network)
      // If the token is due for a refresh, refresh it at the node that has just accepted the
      // connection.
      const session = await this.rest.sessions.current(conn.origin)
      const resume = await this.store.account.resumeToken()
      // Use the connection only if the session still belongs to this engine's device. A session of
      // another device gets a new engine.
      if (session?.device === this.session.device && !this.#stopped)
        this.#attach(conn, session, resume)
      else conn.close()
    } catch (error) {
      conn?.close()
      this.dispatch({
        kind: 'dialFailed',
        problem: error instanceof SynodError ? error.problem : undefined,
      })
      await this.#list.onDialFailed()
    }
  }

  #attach(conn: Connection, session: Session, resume: string): void {
    this.#token = session.access
    this.#opened.push(conn)
    // Ignore this connection's frames once the next connection's `opened` event is queued. Handling
    // that event drops the frames that are waiting for decryption. If a later frame from this
    // connection were still accepted, it would be processed although the frames before it had been
    // dropped.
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
      installation: session.installation,
      resume,
      renewAt: session.renewAt,
      transport: conn.transport,
      heads: this.skipsBacklog,
    })
  }

  /** Refreshes the access token for all tabs. */
  async #refreshToken(): Promise<void> {
    const session = await this.rest.sessions.current().catch(() => undefined)
    if (session?.device !== this.session.device) return
    // If the token is a JWT from an external issuer, the node closes the connection when the token
    // expires, so send it the new token. An access token that the cluster issued needs no such
    // update, because the connection stays open after that token expires.
    if (!session.refresh && session.access !== this.#token) {
      this.#token = session.access
      const { access: token, installation } = session
      this.#conn?.send({ type: 'hello', token, installation, resume: '' })
    }
    this.dispatch({ kind: 'tokenRefreshed', renewAt: session.renewAt })
  }

  #inBackground(work: Promise<void>): void {
    work.catch((error: unknown) => this.listener.onError(error))
  }

  /**
   * Runs after a batch is stored.
   *
   * If the batch mentions conversations whose list entry is missing, this fetches those entries. If
   * the batch has filled the gap of skipped messages before a conversation's head, this tells the
   * core.
   */
  async #onRecorded(entries: StoreRecord[], updates: StoreUpdate[]): Promise<void> {
    if (updates.some(setsGroupRetention)) this.#list.onRetentionChanged()
    for (const { type, event } of updates) {
      // Fetch the list entry of a new conversation. That is not needed while the backlog is being
      // delivered, because the list changes that are fetched on connecting include the entry.
      if (type === 'conversation' && event.type === 'added' && this.#caughtUp)
        this.#list.fetchEntry(event.conversation.id, 'joined')
    }
    const heads: Head[] = []
    const flagged: ConversationId[] = []
    const progressed: ConversationId[] = []
    for (const entry of entries) {
      if (entry.type === 'heads') heads.push(...entry.heads)
      else if (entry.type === 'listFlags' || entry.type === 'entryChanged')
        flagged.push(entry.conversation)
      else if (entry.type === 'left') this.#list.onEntryChanged(entry.conversation)
      else if (entry.type === 'read') progressed.push(entry.conversation)
      else if (entry.type === 'messages' && entry.page) progressed.push(entry.page.conversation)
      else if (entry.type === 'changes') for (const change of entry.changes) this.#onChange(change)
    }
    for (const id of flagged) this.#list.onEntryChanged(id)
    const rows = await this.store.conversations.some([
      ...flagged,
      ...heads.map(({ conversation }) => conversation),
      ...progressed.filter((id) => this.#core.gapBefore(id) !== undefined),
    ])
    const byId = new Map(rows.map((row) => [row.id, row]))
    for (const id of flagged) if (!byId.get(id)?.listed) this.#list.fetchEntry(id, 'changed')
    for (const { conversation, last } of heads)
      this.#checkHistoryEnd(conversation, byId.get(conversation)?.last ?? 0, last)
    await this.#closeGaps(rows)
  }

  #onChange({ conversation, by, what }: Change): void {
    // The backend can set a group's permissions or tags in the same request as its name. The node
    // reports all of that as one `renamed` change, so treat a rename by the backend as a possible
    // update of those too.
    const isRenamedByBackend =
      what.kind === 'renamed' && conversation === deriveConversationId(this.me, group(by))
    const isOwnRole = what.kind === 'role' && what.member === this.me
    if (what.kind === 'added' && what.members.includes(this.me))
      this.#list.fetchEntry(conversation, 'joined')
    // Fetch the conversation's list entry. The change itself does not carry the user's new
    // capabilities, or the tags that decide which filtered lists show the group.
    else if (what.kind === 'updated' || isRenamedByBackend || isOwnRole)
      this.#list.fetchEntry(conversation, 'changed')
    else if (!('seq' in what)) this.#list.onEntryChanged(conversation)
  }

  #onMerged(entries: MergedEntry[]): void {
    const rows = entries.map(({ row }) => row)
    this.#join(rows.filter(({ encrypted }) => encrypted))
    for (const { listed, row, wasCurrent } of entries) {
      if (row.read > listed.read && !row.markedUnread)
        this.dispatch({ kind: 'read', conversation: row.id, seq: row.read })
      if (!wasCurrent) this.#checkHistoryEnd(row.id, row.last, listed.last)
    }
    this.#inBackground(this.#closeGaps(rows))
  }

  #join(rows: Conversation[]): void {
    if (rows.length === 0) return
    this.#encrypted.push(...rows)
    this.dispatch({ kind: 'tick' })
  }

  /** Confirms reads that happened offline, possibly in a tab that has since closed. */
  async #confirmOfflineReads(): Promise<void> {
    for (const { id, read, markedUnread } of await this.store.list.unconfirmedReads())
      if (!markedUnread) this.dispatch({ kind: 'read', conversation: id, seq: read })
  }

  /**
   * Tells the core about each conversation whose gap is now closed.
   *
   * A gap opens when the node skips a backlog and sends only the latest seq (the head). It is
   * closed once every unread message up to the head is stored. The core can then confirm messages
   * past the head.
   */
  async #closeGaps(rows: Conversation[]): Promise<void> {
    for (const { id, read, first } of rows) {
      const seq = this.#core.gapBefore(id)
      if (seq === undefined || this.#stopped) continue
      if (!(await this.store.history.firstGap(id, Math.max(read + 1, first), seq + 1)))
        this.dispatch({ kind: 'gapClosed', conversation: id, seq })
    }
  }

  #checkHistoryEnd(conversation: ConversationId, known: number, reported: number): void {
    // If the node reports fewer messages than this device knows, either the node lags or the
    // cluster was restored and has lost messages. Fetch a page to find out which.
    if (known > reported) this.dispatch({ kind: 'fetch', conversation, before: known + 1 })
  }

  async #upload(message: OutgoingMessage): Promise<void> {
    const problem = await this.#uploader.upload(message, () => {
      // It may be unknown whether to encrypt this file. The keys may not be loaded yet, or a
      // handshake may have invalidated them since the previous file was uploaded.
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

const NOT_A_MEMBER = localProblem(
  'not_a_member',
  'You are no longer a member of this conversation.',
)
const NOT_STORED = localProblem('unavailable', 'This device could not store the change.', {
  retryable: true,
})

/**
 * Returns the store records that mark these waiting messages as failed. They must be the last
 * queued messages of a single conversation.
 */
function failAll(messages: OutgoingMessage[], problem: Problem): StoreRecord[] {
  const entries: StoreRecord[] = messages.map(({ id, tried }) => ({
    type: 'failed',
    id,
    problem: { ...problem, unknown: tried },
  }))
  const unsent = messages.find(({ order, tried }) => order > 0 && !tried)
  if (unsent)
    entries.push({ type: 'renumber', conversation: unsent.conversation, next: unsent.order })
  return entries
}

function changesUnread(entry: StoreRecord): boolean {
  if (entry.type === 'messages') return !entry.page
  // An edit can change the unread count, because it can add or remove mentions. At the notification
  // level `mentions`, only messages with a mention count as unread.
  if (entry.type === 'changes')
    return entry.changes.some(({ what }) => what.kind === 'deleted' || what.kind === 'edited')
  return UNREAD_RECORD_TYPES.has(entry.type)
}

function isDeparture({ type, event }: StoreUpdate): boolean {
  return type === 'conversation' && event.type === 'left'
}

function setsGroupRetention({ type, event }: StoreUpdate): boolean {
  return (
    type === 'conversation' &&
    event.change?.what.kind === 'retention' &&
    event.conversation.kind !== 'direct'
  )
}

/**
 * Returns the number of events in the next batch.
 *
 * A batch ends before an `opened` event, which announces a new connection. The frames that the
 * earlier events produce are meant for the old connection, and must not be sent on the new one.
 */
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
