// The client library's entry point: one `Client` per tab. All tabs share one store and one
// connection.
//
// The tab that holds a Web Lock is the leader and owns the connection; when it closes, another tab
// takes over. Durable data goes through the store, and only transient messages pass between tabs. A
// frozen tab keeps its lock, so a visible tab that gets no reply from the leader steals it.

import type { CoreEvent, LiveEvent } from './core'
import { Engine } from './engine'
import { deriveConversationId, generateId, type ConversationId, type Peer } from './ids'
import { directSafetyNumber, decryptFile, type StoredGroup } from './keys'
import { RestClient } from './rest'
import { Store, type Session } from './store'
import { newConversation, type MessageOpKind } from './records'

export type ClientEvent =
  | { kind: 'changed' }
  | { kind: 'live'; update: LiveEvent }
  /** A user signed in or out, possibly in another tab. */
  | { kind: 'session' }

type TabMessage = { request: CoreEvent } | { outboxChanged: true } | { probe: true } | { leading: true } | { event: ClientEvent }

export interface ClientOptions {
  /** The cluster's origin. Defaults to the page's. */
  origin?: string
  /** The IndexedDB database name. Use one per account that is signed in at the same time. */
  name?: string
}

const CACHED_FILE_BYTES_MAX = 4 << 20
/** How long to wait for the leader's reply. Browsers throttle background tabs to once a second. */
const LEADER_TIMEOUT_MS = 3_000

export class Client {
  readonly rest: RestClient
  session: Session | undefined
  #engine: Engine | undefined
  #release: (() => void) | undefined
  #leaderProbe: ReturnType<typeof setTimeout> | undefined
  readonly #listeners = new Set<(event: ClientEvent) => void>()
  readonly #channel: BroadcastChannel
  /** The latest connection and presence events, replayed to tabs that open later. */
  readonly #latestEvents = new Map<string, LiveEvent>()

  private constructor(private readonly name: string, origin: string, readonly store: Store) {
    this.rest = new RestClient(origin, store, () => this.#sessionChanged())
    this.#channel = new BroadcastChannel(name)
    this.#channel.onmessage = (event: MessageEvent<TabMessage>) => this.#onTabMessage(event.data)
  }

  static async open({ origin = location.origin, name = 'synod' }: ClientOptions = {}): Promise<Client> {
    const client = new Client(name, origin, await Store.open(name))
    client.session = await client.store.session()
    client.#acquireLeadership()
    const retryNow = () => {
      client.request({ kind: 'retryNow' })
      client.#probeLeader()
    }
    addEventListener('online', retryNow)
    document.addEventListener('visibilitychange', () => { if (!document.hidden) retryNow() })
    if (!document.hidden) client.#probeLeader()
    return client
  }

  /** Registers an event listener. Returns a function that unregisters it. */
  subscribe(listener: (event: ClientEvent) => void): () => void {
    this.#listeners.add(listener)
    this.#post({ probe: true })
    return () => this.#listeners.delete(listener)
  }

  /** Whether this tab owns the connection. */
  get isLeader(): boolean { return this.#engine !== undefined }

  async register(user: string, password: string, device: string): Promise<void> {
    await this.rest.register(user, password)
    await this.signIn(user, password, device)
  }

  async signIn(user: string, password: string, device: string): Promise<void> {
    await this.store.signIn(await this.rest.signIn(user, password, device))
    // The outbox exists only here: ask the browser not to evict it.
    void navigator.storage?.persist?.()
    this.#sessionChanged()
  }

  /** Ends the session and erases all of its local data. */
  async signOut(): Promise<void> {
    // If offline, the tokens are erased but the session lasts until a remote sign-out.
    await this.rest.signOut().catch(() => {})
    await this.store.clear()
    this.#sessionChanged()
  }

  /** Queues a message durably. This tab or a later one sends it. */
  async send(peer: Peer, text: string, { replyTo = 0, files = [] as File[] } = {}): Promise<ConversationId> {
    const conversation = await deriveConversationId(this.session?.user ?? '', peer)
    const parts = files.map((file) => ({ name: file.name, type: file.type, size: file.size, blob: file as Blob }))
    await this.store.enqueue({ id: generateId(), conversation, peer, text, replyTo, files: parts, at: Date.now() })
    this.#outboxChanged()
    return conversation
  }

  /**
   * Enables end-to-end encryption permanently; later messages wait until the keys exist. In a group
   * this needs an owner or admin. Throws, changing nothing, if no other member has a device that
   * could decrypt.
   */
  async encrypt(conversation: ConversationId, peer: Peer): Promise<void> {
    await this.rest.checkCanEncrypt(conversation, peer, this.session?.user ?? '')
    await this.store.requestEncryption(conversation, peer)
    this.#outboxChanged()
    this.request({ kind: 'encrypt', conversation })
  }

  /**
   * Returns the 60-digit safety number of a direct conversation, which is equal on both sides
   * unless the conversation is intercepted. Undefined while this device has no keys.
   */
  async safetyNumber(conversation: ConversationId): Promise<string | undefined> {
    const row = (await this.store.keys()).find((item): item is StoredGroup => item.id === conversation)
    const { session } = this
    return row && session ? directSafetyNumber(row, session) : undefined
  }

  /** Fetches the conversation list now, without waiting for a connection to do so. */
  async syncConversations(): Promise<void> {
    const { all, complete } = await this.rest.conversations(this.session?.user ?? '')
    await this.store.mergeList(all, complete, Date.now())
  }

  /** Creates a group owned by this user. */
  async createGroup(title: string, members: string[]): Promise<Peer> {
    const { groupId, conversationId } = await this.rest.createGroup(title, members)
    const peer: Peer = { kind: 'group', name: groupId }
    const row = { ...newConversation(conversationId, peer), title, members: members.length + 1, at: Date.now() }
    await this.store.mergeList([row], false, row.at)
    this.#outboxChanged()
    return peer
  }

  /** Leaves a group. */
  async leave(conversation: ConversationId, group: string): Promise<void> {
    await this.rest.removeMember(group, this.session?.user ?? '')
    await this.store.leave(conversation)
    this.#outboxChanged()
  }

  async changeMessage(conversation: ConversationId, seq: number, kind: MessageOpKind, text = ''): Promise<void> {
    await this.store.enqueueOp({ id: generateId(), conversation, seq, kind, text })
    this.#outboxChanged()
  }

  async retry(id: string): Promise<void> { await this.store.retry(id); this.#outboxChanged() }

  async discard(id: string): Promise<boolean> {
    const message = (await this.store.outbox()).messages.find((item) => item.id === id)
    const discarded = await this.store.discard(id)
    this.#outboxChanged()
    // A partial upload would count against the user's quota for a day.
    const files = discarded && message ? message.files : []
    for (const { upload } of files) if (upload) void this.rest.cancelUpload(upload.at).catch(() => {})
    return discarded
  }

  /** Passes a transient request (read, fetch, typing, watch) to the leader tab. */
  request(event: CoreEvent): void {
    if (this.#engine) this.#engine.dispatch(event)
    else this.#post({ request: event })
  }

  /** Returns an attachment's decrypted contents. Small files are cached for offline use. */
  async file(uri: string): Promise<Blob> {
    const cached = await this.store.file(uri)
    if (cached) return cached
    const blob = await decryptFile(await this.rest.download(uri.split('#')[0]!), uri)
    if (blob.size <= CACHED_FILE_BYTES_MAX) await this.store.cacheFile(uri, blob, Date.now())
    return blob
  }

  #outboxChanged(): void {
    this.#emit({ kind: 'changed' })
    this.#post({ event: { kind: 'changed' } })
    if (this.#engine) return this.#engine.reloadOutbox()
    this.#post({ outboxChanged: true })
    this.#probeLeader()
  }

  /** Queues for the leader lock. `steal` takes it from an unresponsive tab. */
  #acquireLeadership(steal = false): void {
    const { session } = this
    if (!session) return
    const stop = new AbortController()
    let release = () => {}
    this.#release?.()
    this.#release = () => { stop.abort(); release() }
    // The lock name must not change: tabs of different releases share it.
    navigator.locks.request(`${this.name}-link`, steal ? { steal } : { signal: stop.signal }, async () => {
      const engine = new Engine(session, this.store, this.rest, {
        onStoreChanged: () => this.#broadcast({ kind: 'changed' }),
        onLiveEvent: (update) => this.#broadcast({ kind: 'live', update }),
      })
      this.#engine = engine
      await new Promise<void>((resolve) => { release = resolve })
      engine.stop()
      if (this.#engine === engine) this.#engine = undefined
    }).catch(() => {
      // Either the request was aborted, or the lock was stolen and this tab queues again.
      if (stop.signal.aborted) return
      release()
      this.#acquireLeadership()
    })
  }

  #probeLeader(): void {
    if (this.#engine || !this.session || this.#leaderProbe) return
    this.#leaderProbe = setTimeout(() => {
      this.#leaderProbe = undefined
      if (!this.#engine && !document.hidden) this.#acquireLeadership(true)
    }, LEADER_TIMEOUT_MS)
    this.#post({ probe: true })
  }

  #sessionChanged(): void {
    this.#post({ event: { kind: 'session' } })
    void this.#reloadSession()
  }

  async #reloadSession(): Promise<void> {
    const before = this.session?.device
    this.session = await this.store.session()
    if (this.session?.device !== before) {
      this.#release?.()
      this.#release = undefined
      this.#latestEvents.clear()
      this.#acquireLeadership()
    }
    this.#emit({ kind: 'session' })
  }

  #onTabMessage(message: TabMessage): void {
    if ('event' in message) {
      if (message.event.kind === 'session') void this.#reloadSession()
      else this.#emit(message.event)
    } else if ('leading' in message) {
      clearTimeout(this.#leaderProbe)
      this.#leaderProbe = undefined
    } else if (this.#engine && 'request' in message) this.#engine.dispatch(message.request)
    else if (this.#engine && 'outboxChanged' in message) this.#engine.reloadOutbox()
    else if (this.#engine && 'probe' in message) {
      this.#post({ leading: true })
      for (const update of this.#latestEvents.values()) this.#post({ event: { kind: 'live', update } })
    }
  }

  #broadcast(event: ClientEvent): void {
    if (event.kind === 'live') {
      const { update } = event
      if (update.kind === 'connection') this.#latestEvents.set('connection', update)
      if (update.kind === 'presence') for (const presence of update.users) this.#latestEvents.set(`presence ${presence.user}`, { kind: 'presence', users: [presence] })
    }
    this.#post({ event })
    this.#emit(event)
  }

  #post(message: TabMessage): void { this.#channel.postMessage(message) }

  #emit(event: ClientEvent): void {
    // REST calls of all tabs follow the connection, since the node that served the page may be
    // gone.
    if (event.kind === 'live' && event.update.kind === 'connection') this.rest.baseUrl = event.update.origin ?? this.rest.origin
    for (const listener of this.#listeners) listener(event)
  }
}

