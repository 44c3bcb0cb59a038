// The app's reactive view model, reloaded from the store whenever that changes.

import { SvelteMap } from 'svelte/reactivity'
import {
  RestError, deriveConversationId, isHandshake, newConversation, type Change, type Client, type Conversation, type ClientEvent,
  type Message, type LiveEvent, type OutgoingMessage, type Peer, type UserPresence, type MessageOp,
} from '../client'
import { nextPageToFetch, timeline, type TimelineItem } from './timeline'
import { formatProblem, messageSummary } from './format'

/** Messages shown initially, and added whenever the user scrolls near either end. */
const WINDOW = 50
/** The most messages rendered at a time. Distant ones are dropped and reloaded on demand. */
const SHOWN_MAX = 300
/** A typing indicator expires after this long without an update. */
const TYPING_MS = 6_000
/** Shorter disconnections are not shown. */
const OFFLINE_DELAY_MS = 2_500
/** Delay before retrying a history fetch or a failed store read. */
const RELOAD_DELAY_MS = 11_000
const NOTICE_MS = 10_000
const WATCHED_MAX = 500

export class Chat {
  me = $state('')
  /** The user whose data is stored, while signed out. */
  owner = $state('')
  conversations = $state.raw<Conversation[]>([])
  open = $state.raw<Conversation | undefined>()
  messages = $state.raw<Message[]>([])
  changes = $state.raw<Change[]>([])
  waiting = $state.raw<OutgoingMessage[]>([])
  ops = $state.raw<MessageOp[]>([])
  online = $state(false)
  /** Disconnected for long enough to show it. */
  showOffline = $state(false)
  retryAt = $state(0)
  transport = $state('')
  readonly presence = new SvelteMap<string, UserPresence>()
  /** By conversation. */
  readonly typing = new SvelteMap<string, string>()
  /** By message. */
  readonly progress = new SvelteMap<string, number>()
  /** Text for screen readers. */
  announcement = $state('')
  readBefore = $state(0)
  /** Why a message operation failed. */
  notice = $state('')

  /** Sequence number of the message to scroll to; 0 for none. */
  targetSeq = $state(0)
  /** The newest message is among those that are shown. */
  atEnd = $state(true)
  /** Messages in the visible range have yet to be fetched. */
  hasGap = $state(false)

  readonly items: TimelineItem[] = $derived(this.open ? timeline({
    me: this.me, conversation: this.open, messages: this.messages, changes: this.changes, ops: this.ops,
    waiting: this.atEnd ? this.waiting.filter((message) => message.conversation === this.open?.id) : [],
    online: this.online, readBefore: this.readBefore, atEnd: this.atEnd,
  }) : [])

  #limit = WINDOW
  /** Only messages before this sequence are shown. */
  #until = Infinity
  #refreshing: Promise<void> | undefined
  #dirty = false
  #offlineTimer: ReturnType<typeof setTimeout> | undefined
  #reloadTimer: ReturnType<typeof setTimeout> | undefined
  #noticeTimer: ReturnType<typeof setTimeout> | undefined
  readonly #typingTimers = new Map<string, ReturnType<typeof setTimeout>>()

  constructor(readonly client: Client) {
    client.subscribe((event) => this.#onEvent(event))
    addEventListener('hashchange', () => void this.#openFromUrl())
    this.#onDisconnected()
  }

  /** Reloads from the store. Calls during a reload cause one more reload. */
  refresh(): Promise<void> {
    this.#dirty = true
    this.#refreshing ??= (async () => {
      try {
        while (this.#dirty) {
          this.#dirty = false
          await this.#read()
        }
      } finally {
        this.#refreshing = undefined
      }
    })()
    return this.#refreshing
  }

  /** Reloads, and retries later if the store read fails. */
  #reload(): void {
    this.refresh().catch((error: unknown) => {
      console.error('synod: the store cannot be read', error)
      this.#scheduleReload()
    })
  }

  #scheduleReload(): void {
    clearTimeout(this.#reloadTimer)
    this.#reloadTimer = setTimeout(() => this.#reload(), RELOAD_DELAY_MS)
  }

  async #read(): Promise<void> {
    const { store, session } = this.client
    if (!session) this.owner = (await store.owner()) ?? ''
    this.me = session?.user ?? ''
    if (!session) {
      this.conversations = []
      this.open = undefined
      return
    }
    const [all, waiting] = await Promise.all([store.conversations(), store.outbox()])
    this.waiting = waiting.messages
    this.ops = waiting.ops
    const written = new Set(waiting.messages.map((message) => message.conversation))
    const shown = all.filter((row) => !row.left && (row.peer.kind === 'group' || row.last > 0 || row.draft || written.has(row.id)))
    this.conversations = shown.sort((a, b) => b.at - a.at)
    const direct = shown.filter((row) => row.peer.kind === 'direct' && row.peer.name !== this.me).slice(0, WATCHED_MAX)
    this.client.request({ kind: 'watch', users: direct.map((row) => row.peer.name) })
    if (!this.open) return this.#openFromUrl()
    await this.#readOpen(this.open.id)
  }

  async #readOpen(id: string): Promise<void> {
    const { store } = this.client
    const [limit, until] = [this.#limit, this.#until]
    const [row, messages, changes] = await Promise.all([store.conversation(id), store.latestMessages(id, limit, until), store.changes(id)])
    // Superseded by a newer read.
    if (this.open?.id !== id || limit !== this.#limit || until !== this.#until) return
    this.#announce(messages)
    this.open = row ?? this.open
    this.messages = messages
    this.changes = changes
    this.atEnd = until === Infinity
    const before = nextPageToFetch(this.open, messages, limit, until)
    this.hasGap = before > 0
    clearTimeout(this.#reloadTimer)
    if (before > 0) {
      this.client.request({ kind: 'fetch', conversation: id, before })
      this.#scheduleReload() // The node may have been too busy to respond.
    } else if (this.targetSeq > 0 && !messages.some((message) => message.seq === this.targetSeq)) {
      this.targetSeq = 0
      this.#showNotice('That message no longer exists.')
      this.showLatest()
    }
  }

  #announce(messages: Message[]): void {
    const last = this.messages.at(-1)?.seq
    // Paging through older messages announces nothing.
    const wasAtEnd = last !== undefined && last === this.open?.last
    const incoming = wasAtEnd ? messages.filter((message) => message.seq > last && message.sender !== this.me && !isHandshake(message)) : []
    if (incoming.length > 0) this.announcement = incoming.map((message) => `${message.sender}: ${messageSummary(message)}`).join('. ')
  }

  /** Opens a conversation through the URL fragment, so that the back button works. */
  show(peer: Peer | undefined): void {
    location.hash = peer ? `${peer.kind === 'group' ? '+' : '@'}${encodeURIComponent(peer.name)}` : ''
  }

  /** Opens a conversation at a message, fetching its surroundings if needed. */
  async seek({ conversation, seq }: { conversation: string; seq: number }): Promise<void> {
    const find = () => this.conversations.find((item) => item.id === conversation)
    if (!find()) {
      // Right after sign-in, search can work before the list is loaded.
      await this.attempt(() => this.client.syncConversations())
      await this.refresh()
    }
    const row = find()
    if (!row) return
    if (this.open?.id !== conversation) {
      this.show(row.peer)
      await this.#openFromUrl()
    }
    this.targetSeq = seq
    if (!this.messages.some((message) => message.seq === seq)) {
      this.#limit = WINDOW
      this.#until = seq + WINDOW / 2 > row.last ? Infinity : seq + WINDOW / 2
    }
    await this.refresh()
  }

  async #openFromUrl(): Promise<void> {
    const peer = parsePeer(location.hash)
    if (!peer || !this.me) {
      this.open = undefined
      return
    }
    const id = await deriveConversationId(this.me, peer)
    if (this.open?.id === id) return
    const row = (await this.client.store.conversation(id)) ?? newConversation(id, peer)
    this.#limit = WINDOW
    this.#until = Infinity
    this.atEnd = true
    this.hasGap = false
    this.targetSeq = 0
    this.messages = []
    this.changes = []
    this.readBefore = row.unread > 0 ? row.read : 0
    this.open = row
    await this.#readOpen(id)
  }

  /** Extends the window backwards, from the store or the cluster. */
  loadOlder(): void {
    const { open, messages } = this
    const wanted = messages.length + WINDOW
    if (!open || wanted <= this.#limit || (messages[0]?.seq ?? 0) <= open.first) return
    this.#limit = Math.min(wanted, SHOWN_MAX)
    this.#until = messages[SHOWN_MAX - WINDOW]?.seq ?? this.#until
    this.#reload()
  }

  /** Extends the window forwards. */
  loadNewer(): void {
    const { open, messages } = this
    const next = (messages.at(-1)?.seq ?? 0) + 1
    if (!open || this.atEnd || next < this.#until) return
    this.#limit = Math.min(messages.length + WINDOW, SHOWN_MAX)
    this.#until = next + WINDOW > open.last ? Infinity : next + WINDOW
    this.#reload()
  }

  /** Loads more messages when the viewport is not full. */
  fill(): void {
    if (!this.atEnd) this.loadNewer()
    else if (this.messages.length < SHOWN_MAX) this.loadOlder()
  }

  /** Moves the window to the newest messages. */
  showLatest(): void {
    if (this.#until === Infinity) return
    this.#limit = WINDOW
    this.#until = Infinity
    this.#reload()
  }

  /** Marks the conversation as read if its newest message is shown. */
  markRead(): void {
    const { open } = this
    const newest = this.messages.at(-1)?.seq ?? 0
    if (open && newest > open.read && newest === open.last) this.client.request({ kind: 'read', conversation: open.id, seq: newest })
  }

  /** Runs a call. Returns an error message for display, or an empty string on success. */
  async attempt(call: () => Promise<unknown>): Promise<string> {
    try {
      await call()
      return ''
    } catch (error) {
      return error instanceof RestError ? formatProblem(error.problem) : String(error)
    }
  }

  /** Starts the offline timer. Further failed attempts do not restart it. */
  #onDisconnected(): void {
    this.#offlineTimer ??= setTimeout(() => { this.showOffline = true }, OFFLINE_DELAY_MS)
  }

  #onEvent(event: ClientEvent): void {
    if (event.kind === 'live') this.#onLiveEvent(event.update)
    else this.#reload()
  }

  #showNotice(notice: string): void {
    this.notice = notice
    clearTimeout(this.#noticeTimer)
    this.#noticeTimer = setTimeout(() => { this.notice = '' }, NOTICE_MS)
  }

  #onLiveEvent(update: LiveEvent): void {
    if (update.kind === 'connection') {
      this.online = update.state === 'on'
      this.retryAt = update.retryAt
      this.transport = update.transport ?? ''
      if (!this.online) return this.#onDisconnected()
      clearTimeout(this.#offlineTimer)
      this.#offlineTimer = undefined
      this.showOffline = false
      this.#reload() // Repeats requests made while offline.
    } else if (update.kind === 'presence') {
      for (const presence of update.users) this.presence.set(presence.user, presence)
    } else if (update.kind === 'refused') {
      this.#showNotice(formatProblem(update.problem))
    } else if (update.kind === 'progress') {
      this.progress.set(update.id, update.part)
    } else if (update.user !== this.me) {
      clearTimeout(this.#typingTimers.get(update.conversation))
      this.typing.set(update.conversation, update.on ? update.user : '')
      this.#typingTimers.set(update.conversation, setTimeout(() => this.typing.delete(update.conversation), TYPING_MS))
    }
  }
}

/** Parses the peer from the URL fragment, which may be hand-typed and invalid. */
function parsePeer(hash: string): Peer | undefined {
  const [, sign, name] = /^#([@+])(.+)$/.exec(hash) ?? []
  if (!name) return undefined
  try {
    return { kind: sign === '+' ? 'group' : 'direct', name: decodeURIComponent(name) }
  } catch {
    return undefined
  }
}
