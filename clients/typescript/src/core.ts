// The client's protocol state machine: events in, actions out. It has no IO, clock or randomness of
// its own, so tests can replay any order of events.
//
// Invariants:
//
// - Records are persisted before frames are sent.
// - At most one message per conversation is in flight. It has the id and order number that it got
//   when it was queued.
// - An unanswered request is retried unchanged.
// - A message is confirmed only after in-order delivery.
//
// A node can send a head (a conversation's latest seq) to say where live delivery starts. The
// messages before the head are skipped, which leaves a gap that timelines fill by fetching history.
// Confirming a message also confirms all earlier ones, including those that were skipped. So after
// a head, the client confirms only reads, not deliveries. In a channel this restriction is
// permanent, since a channel has no delivery cursor. In other conversations it lasts until the gap
// is closed.

import { isAuthProblem, localProblem, type Problem } from './errors.js'
import { fingerprint, type ConversationId } from './ids.js'
import type { KeysUpdate } from './keys/store.js'
import type { ListRequest } from './list/sync.js'
import {
  isChannelHead,
  type Change,
  type ChannelHead,
  type Head,
  type ListFlags,
  type Message,
  type OutgoingMessage,
  type EncryptedPayload,
  type MessageOp,
  type SeqRange,
} from './records.js'
import type { PartialMessage, Presence, UploadProgress } from './types.js'
import type { ClientFrame, ServerFrame } from './wire.js'

export type CoreEvent =
  /** A connection opened; authenticate with these credentials. */
  | {
      kind: 'opened'
      token: string
      installation?: string | undefined
      resume: string
      renewAt: number
      /**
       * Asks the node to send only each conversation's latest seq (its head) instead of a long
       * backlog of messages.
       */
      heads?: boolean
      transport?: 'webtransport' | 'websocket'
    }
  /** The access token was refreshed; the next refresh is due at `renewAt`. */
  | { kind: 'tokenRefreshed'; renewAt: number }
  | { kind: 'frame'; frame: ServerFrame }
  | { kind: 'closed'; code: number }
  /** A connection attempt failed. */
  | { kind: 'dialFailed'; problem?: Problem | undefined }
  /** The current contents of the outbox. */
  | { kind: 'outbox'; messages: OutgoingMessage[]; ops: MessageOp[] }
  /** A message's attachments were uploaded, or the upload failed. */
  | { kind: 'uploaded'; message: OutgoingMessage; problem?: Problem }
  | { kind: 'read'; conversation: ConversationId; seq: number }
  | { kind: 'fetch'; conversation: ConversationId; before: number }
  /**
   * The gap before a conversation's head is closed: every message up to `seq` is stored, or was
   * marked as read.
   */
  | { kind: 'gapClosed'; conversation: ConversationId; seq: number }
  | { kind: 'typing'; conversation: ConversationId; on: boolean }
  | { kind: 'watch'; users: string[] }
  /** Whether every tab is in the background, so that the connection must not suppress push notifications. */
  | { kind: 'background'; background: boolean }
  /** Work on the key backup now. Handled by the engine, not the core. */
  | { kind: 'syncBackup' }
  /** Fetch a part of the conversation list. Handled by the engine, not the core. */
  | { kind: 'list'; request: ListRequest }
  /** The network is back or the page became visible: skip all backoffs. */
  | { kind: 'retryNow' }
  | { kind: 'tick' }

/** An update to the store. All records of one batch are written in one transaction. */
export type StoreRecord =
  /**
   * Messages to store. If they are a history page, `changes` holds the edits, deletions and
   * reactions that arrived after the page was requested. The page may not reflect those yet.
   */
  | {
      type: 'messages'
      messages: Message[]
      page?: {
        conversation: ConversationId
        before: number
        expired: number
        last: number
        changes?: Change[]
      }
    }
  | { type: 'changes'; changes: Change[] }
  | { type: 'heads'; heads: (Head | ChannelHead)[]; at: number }
  | { type: 'listFlags'; conversation: ConversationId; flags: ListFlags }
  | Extract<ServerFrame, { type: 'entryChanged' }>
  | { type: 'tried'; id: string }
  | { type: 'stored'; id: string; seq: number; at: number; order: number }
  | { type: 'failed'; id: string; problem: Problem }
  | { type: 'renumber'; conversation: ConversationId; next: number }
  | { type: 'unnumbered'; id: string }
  /** `encrypted` saves the ciphertext to send; `ciphertextRefused` discards it. */
  | { type: 'encrypted'; id: string; sealed: EncryptedPayload }
  | { type: 'ciphertextRefused'; id: string; conversation: ConversationId; problem: Problem }
  | { type: 'keys'; update: KeysUpdate }
  | { type: 'opCompleted'; id: string; problem?: Problem | undefined }
  | {
      type: 'status'
      conversation: ConversationId
      delivered: number
      read: number
      unreadable: SeqRange[]
    }
  /** Records a read cursor. `acknowledged` is true if the cursor was reported by the cluster. */
  | { type: 'read'; conversation: ConversationId; seq: number; acknowledged?: boolean }
  | { type: 'left'; conversation: ConversationId }
  | { type: 'resume'; token: string }

export type Action =
  | { type: 'record'; entry: StoreRecord }
  | { type: 'sendFrame'; frame: ClientFrame }
  /** Connect to the first address that responds: `host:port`, or empty for the configured URL. */
  | { type: 'dial'; addresses: string[] }
  | { type: 'disconnect' }
  /** The access token was rejected. */
  | { type: 'invalidateToken' }
  /** The access token expires soon. */
  | { type: 'refreshToken' }
  | { type: 'upload'; message: OutgoingMessage }
  /** Fetch the changes of the conversation list. */
  | { type: 'syncList'; isNewConnection?: boolean }
  /**
   * Fetch one entry of the conversation list. The reason `joined` means that the user has just
   * joined the conversation, so the cluster's entry may not be up to date yet.
   */
  | { type: 'fetchEntry'; conversation: ConversationId; reason: 'changed' | 'joined' }
  | { type: 'emit'; update: LiveEvent }

/** A transient event, which is never stored. */
export type LiveEvent =
  /**
   * The state of the connection. If it is off, `problem` gives the reason, if one is known. If it
   * is on and `problem` is set, the client is connected but the service is unavailable.
   */
  | {
      kind: 'connection'
      state: 'on' | 'off'
      retryAt: number
      transport?: 'webtransport' | 'websocket'
      origin?: string
      problem?: Problem | undefined
    }
  | { kind: 'progress'; progress: UploadProgress }
  | { kind: 'typing'; conversation: ConversationId; user: string; on: boolean }
  | { kind: 'presence'; users: Presence[] }
  | { kind: 'partial'; partial: PartialMessage }

/**
 * How long the client waits for a response before it drops the connection. A node normally responds
 * to a request, or refuses it, within five seconds.
 */
const REQUEST_TIMEOUT_MS = 15_000
/** Timeout for hello and ping, which a node answers immediately. */
const PING_TIMEOUT_MS = 2_500
/**
 * The largest factor by which timeouts are multiplied. They double each time a connection times
 * out, because the network may just be slow: the largest history page takes 40 s at 64 kbit/s.
 */
const TIMEOUT_FACTOR_MAX = 16
/**
 * How long the client waits without receiving a frame before it sends a ping. The first interval
 * applies while requests are in flight, the second while none are.
 */
const BUSY_PING_INTERVAL_MS = 1_500
const IDLE_PING_INTERVAL_MS = 8_000
/**
 * How long an idle WebTransport connection in the foreground may be silent before the client sends
 * a ping.
 *
 * QUIC needs more frequent pings to detect a dead node. When a node's process dies, its host resets
 * TCP connections at once, but nothing ends a QUIC connection before its idle timeout of 30 s.
 */
const QUIC_PING_INTERVAL_MS = 2_500
const BACKOFF_INITIAL_MS = 250
const BACKOFF_MS_MAX = 30_000
/** Minimum interval between requests for the same history page. */
const PAGE_REFETCH_INTERVAL_MS = 10_000
/** Initial backoff after a retryable refusal, unless the node asks for longer. */
const RETRY_INITIAL_MS = 1_000
/** Backoff before the watch list is sent again, if a node was at a limit and refused an entry. */
const WATCH_RETRY_INITIAL_MS = 2_000
const WATCH_RETRY_MS_MAX = 60_000
/**
 * For how long the client retries a message that is refused with `not_a_member`. The user may be in
 * the process of being added to the conversation.
 */
const MEMBERSHIP_GRACE_MS = 3_000
/**
 * After the response to a send attempt is lost, the cluster can still store that attempt for this
 * long (docs/reference/protocol.md).
 */
const ATTEMPT_LIFETIME_MS = 10_000
const REFRESH_INTERVAL_MS_MIN = 5_000
const FALLBACK_NODES_MAX = 3
/**
 * If two nodes in a row send `goAway` or answer `unavailable` within this time, the client assumes
 * an outage in which probably no node can serve requests.
 */
const OUTAGE_WINDOW_MS = 12_000
/**
 * The longest time that the client waits during an outage before it moves to another node. The
 * actual delay is random, between half and all of this value.
 *
 * A node closes the connection five seconds after it has sent `goAway`.
 */
const OUTAGE_DELAY_MS = 5_000
const UNAVAILABLE = localProblem('unavailable', 'No node can serve requests at the moment.', {
  retryable: true,
})

/** Close code for an invalid token. Any other code just leads to a reconnect. */
const UNAUTHENTICATED = 4401
/**
 * Refusals that concern only the encryption keys, not the message. After one of these, the message
 * is encrypted again and retried.
 */
const KEY_REFUSAL_CODES = new Set(['stale_epoch', 'stale_members', 'rekey_due', 'encrypted_only'])
/**
 * The codes of refusals that another attempt of the same message may not get. Such a refusal
 * depends on state that can change back, or on which node was asked.
 */
const REVERSIBLE_CODES = new Set([
  'not_a_member',
  'blocked',
  'not_allowed',
  'posting_not_allowed',
  'no_such_conversation',
  'no_such_message',
  'asset_not_accessible',
  'too_many_conversations',
  'quota_exceeded',
  'message_rejected',
  'policy_denied',
  'no_such_user',
])
/** Refusals that show that the client's copy of the conversation's list entry is out of date. */
const STALE_ENTRY_CODES = new Set(['not_a_member', 'no_such_conversation', 'posting_not_allowed'])

type PendingRequest = { at: number } & (
  | { kind: 'message'; id: string; conversation: ConversationId; counted: boolean }
  | { kind: 'op'; id: string }
  | { kind: 'page'; conversation: ConversationId; before: number; changes: Change[] }
  | { kind: 'channelRead'; conversation: ConversationId }
  | { kind: 'ping' }
  | { kind: 'other' }
)

export class Core {
  #state: 'off' | 'authenticating' | 'on' = 'off'
  #dialling = false
  #isQuic = false
  #attempts = 0
  /**
   * How many connections a node has refused as `unavailable` since the last welcome. Each refusal
   * makes the next dial start one address further in the list.
   */
  #refusedDials = 0
  #closeReason: Problem | undefined
  #retryAt = 0
  /**
   * When the last frame arrived. While the connection is throttled, this is instead the time at
   * which the throttling ends.
   */
  #lastReceivedAt = 0
  #timeoutFactor = 1
  #lastTag = 0
  #inFlight = new Map<number, PendingRequest>()
  #messages: OutgoingMessage[] = []
  #ops: MessageOp[] = []
  /**
   * Whether the core's copy of the outbox is out of date. If so, nothing is sent until it is
   * reloaded.
   */
  #outboxStale = true
  #backoffs = new Map<string, { until: number; times: number }>()
  /** Time of the first `not_a_member` refusal, by message id. */
  readonly #notMemberSince = new Map<string, number>()
  /**
   * For each message that has been attempted, by message id: when the client last lost track of the
   * outcome of an attempt to send it. The value is -Infinity if that has never happened.
   */
  readonly #lostAt = new Map<string, number>()
  /** When the outbox was first loaded. */
  #loadedAt: number | undefined
  /**
   * The fingerprint of this device's last stored message in each conversation, as far as the core
   * knows.
   *
   * Every send includes this fingerprint, and the cluster stores the message only if it directly
   * follows that one. That way, a delayed attempt is never stored after a later message. If the
   * fingerprint is wrong, the cluster refuses the send and supplies the right one.
   */
  readonly #lastStored = new Map<ConversationId, number>()
  #uploading = new Set<string>()
  /** This user's read cursors, and how far they were confirmed on this connection. */
  #readSeqs = new Map<ConversationId, number>()
  #confirmedReadSeqs = new Map<ConversationId, number>()
  /** The last sequence number delivered in order on this connection. */
  #deliveredSeqs = new Map<ConversationId, number>()
  /** The channels whose head arrived on this connection. */
  readonly #channels = new Set<ConversationId>()
  /**
   * The conversations in which the node skipped messages on this connection, and sent only the
   * latest seq (a head). The value is that seq.
   *
   * An entry is kept while some of the messages before the head are neither stored nor read.
   * Channels are not included.
   */
  readonly #gaps = new Map<ConversationId, number>()
  /**
   * The channels whose local read marker may be ahead of the marker that the cluster has stored.
   */
  readonly #unsentReads = new Set<ConversationId>()
  /** The backlog from before this connection has been delivered. */
  #caughtUp = false
  #renewAt = Infinity
  #fallbackNodes: string[] = []
  /**
   * `#node` is the id of the connected node. `#drainingNode` is the id of the node that the client
   * is leaving, because that node sent `goAway` or could not serve. In both, 0 means none.
   */
  #node = 0
  #drainingNode = 0
  /**
   * The last time that a node sent `goAway` or answered `unavailable`. It is reset when the cluster
   * stores one of this client's messages.
   */
  #refusedAt = -Infinity
  /**
   * When to start dialling another node. The current connection stays in use until the new one
   * opens.
   */
  #leaveAt = Infinity
  /** The application was told that the service is unavailable. */
  #isUnavailable = false
  readonly #pageRequestedAt = new Map<string, number>()
  #watched: string[] = []
  /** When to send the watch list again, and how often it was refused on this connection. */
  #watchRetryAt = Infinity
  #watchRefusals = 0
  #background = false
  #actions: Action[] = []

  /** `random` returns a number in [0, 1). */
  constructor(private readonly random: () => number) {}

  /** The time by which the caller must deliver a `tick`. */
  get wakeAt(): number {
    const times = [...this.#backoffs.values()].map((backoff) => backoff.until)
    if (this.#state === 'off' && !this.#dialling) times.push(this.#retryAt)
    if (this.#state === 'on') times.push(this.#renewAt, this.#leaveAt, this.#watchRetryAt)
    if (this.#isUnavailable && this.#backoffs.size === 0)
      times.push(this.#refusedAt + OUTAGE_WINDOW_MS)
    if (this.#state === 'authenticating')
      times.push(this.#lastReceivedAt + PING_TIMEOUT_MS * this.#timeoutFactor)
    if (this.#state !== 'off') {
      let pingAt = this.#lastReceivedAt + this.#pingInterval
      for (const pending of this.#inFlight.values()) {
        times.push(pending.at + REQUEST_TIMEOUT_MS * this.#timeoutFactor)
        if (pending.kind !== 'ping') continue
        times.push(
          Math.max(pending.at, this.#lastReceivedAt) + PING_TIMEOUT_MS * this.#timeoutFactor,
        )
        pingAt = Math.max(pingAt, pending.at + PING_TIMEOUT_MS)
      }
      if (this.#state === 'on') times.push(pingAt)
    }
    return Math.min(Infinity, ...times)
  }

  get #pingInterval(): number {
    if (this.#inFlight.size > 0) return BUSY_PING_INTERVAL_MS
    return this.#isQuic && !this.#background ? QUIC_PING_INTERVAL_MS : IDLE_PING_INTERVAL_MS
  }

  /**
   * Returns the seq of the conversation's head if there is a gap before it, and otherwise
   * undefined.
   *
   * A node may send only the head (the latest seq) instead of a backlog of messages. The gap lasts
   * while some of those skipped messages are neither stored nor read.
   */
  gapBefore(conversation: ConversationId): number | undefined {
    return this.#gaps.get(conversation)
  }

  handle(event: CoreEvent, now: number): Action[] {
    this.#actions = []
    switch (event.kind) {
      case 'opened':
        this.#onOpened(event, now)
        break
      case 'frame':
        this.#onFrame(event.frame, now)
        break
      case 'closed':
        this.#onClosed(event.code, now)
        break
      case 'dialFailed':
        this.#closeReason = event.problem
        // The dial has failed. If an older connection is still up, do not dial again until that
        // connection closes.
        if (this.#state === 'off') this.#onClosed(0, now)
        this.#dialling = false
        break
      case 'outbox':
        this.#onOutbox(event, now)
        break
      case 'uploaded':
        this.#onUploaded(event.message, event.problem, now)
        break
      case 'read':
        this.#markRead(event.conversation, event.seq, now)
        break
      case 'fetch':
        this.#fetch(event.conversation, event.before, now)
        break
      case 'gapClosed':
        this.#closeGap(event.conversation, event.seq, now)
        break
      case 'typing':
        if (this.#state === 'on' && !this.#channels.has(event.conversation))
          this.#sendFrame({ type: 'typing', conversation: event.conversation, on: event.on })
        break
      case 'watch':
        this.#watch(event.users)
        break
      case 'background':
        if (this.#state !== 'off' && event.background !== this.#background)
          this.#sendFrame({ type: 'background', background: event.background })
        this.#background = event.background
        break
      case 'retryNow':
        this.#retryAt = now
        this.#attempts = 0
        this.#backoffs.clear()
        if (this.#state !== 'on') break
        this.#actions.push({ type: 'syncList' }) // Picks up reads and departures from other devices.
        if (now - this.#lastReceivedAt > BUSY_PING_INTERVAL_MS) this.#ping(now)
        break
      case 'tokenRefreshed':
        this.#renewAt = Math.max(event.renewAt, now + REFRESH_INTERVAL_MS_MIN)
        break
      case 'syncBackup':
      case 'list':
      case 'tick':
        break
    }
    this.#checkConnection(now)
    this.#checkAvailability(now)
    this.#checkToken(now)
    this.#flushOutbox(now)
    this.#flushChannelReads(now)
    if (this.#state === 'on' && now >= this.#watchRetryAt) this.#sendWatch()
    return this.#actions
  }

  #onOutbox({ messages, ops }: Extract<CoreEvent, { kind: 'outbox' }>, now: number): void {
    const isFirst = this.#loadedAt === undefined
    this.#loadedAt ??= now
    this.#messages = messages
    this.#ops = ops
    this.#outboxStale = false
    // Clean up `#lostAt`. Remove a message's entry only if the message is no longer queued, and the
    // cluster can no longer store its lost attempt. The first condition alone is not enough: a
    // message that is missing from `messages` may still be in the outbox, waiting for encryption
    // keys.
    const queued = new Set(messages.flatMap(({ id, failed }) => (failed ? [] : id)))
    for (const id of this.#lostAt.keys())
      if (!queued.has(id) && !this.#mayStillBeStored(id, now)) this.#lostAt.delete(id)
    for (const { id, tried, failed, sealed } of messages) {
      // If a message is marked as `tried`, the previous run of the client may have sent it just
      // before it stopped. Treat that as an attempt with a lost outcome.
      //
      // Handshakes are an exception, because even a new handshake is marked as `tried`. A handshake
      // counts as sent by the previous run only if it is in the outbox when the outbox is first
      // loaded.
      if (tried && !failed && !this.#lostAt.has(id) && (isFirst || !sealed?.handshake))
        this.#lostAt.set(id, this.#loadedAt)
    }
  }

  /** Whether an attempt whose outcome was lost may still be in flight. */
  #mayStillBeStored(id: string, now: number): boolean {
    return now < (this.#lostAt.get(id) ?? -Infinity) + ATTEMPT_LIFETIME_MS
  }

  /** Stops waiting for the responses to all requests in flight. */
  #abandonRequests(now: number): void {
    for (const pending of this.#inFlight.values())
      if (pending.kind === 'message') this.#lostAt.set(pending.id, now)
    this.#inFlight.clear()
  }

  #onOpened(
    {
      token,
      installation,
      resume,
      renewAt,
      transport,
      heads,
    }: Extract<CoreEvent, { kind: 'opened' }>,
    now: number,
  ): void {
    this.#state = 'authenticating'
    this.#isQuic = transport === 'webtransport'
    this.#node = 0
    this.#leaveAt = Infinity
    this.#renewAt = renewAt
    this.#dialling = false
    this.#lastReceivedAt = now
    this.#abandonRequests(now)
    this.#sendRequest({ kind: 'other', at: now }, () => ({
      type: 'hello',
      token,
      ...(installation && { installation }),
      resume,
      background: this.#background,
      heads,
    }))
  }

  #onClosed(code: number, now: number): void {
    const wasOn = this.#state === 'on'
    this.#state = 'off'
    this.#dialling = false
    this.#abandonRequests(now)
    if (wasOn) this.#attempts = 0
    const backoff = Math.min(BACKOFF_MS_MAX, BACKOFF_INITIAL_MS * 2 ** this.#attempts)
    // Jitter keeps all clients from reconnecting at once. The first retry is almost immediate.
    this.#retryAt = now + this.random() * backoff + (this.#attempts === 0 ? 0 : backoff / 2)
    this.#attempts += 1
    if (this.#closeReason?.code === 'unavailable') this.#refusedDials += 1
    // Keep the token if the user is only suspended. A suspension can be lifted, so it must not make
    // the device lose its session.
    if (code === UNAUTHENTICATED && this.#closeReason?.code !== 'suspended')
      this.#actions.push({ type: 'invalidateToken' })
    this.#emit({
      kind: 'connection',
      state: 'off',
      retryAt: this.#retryAt,
      problem: this.#closeReason,
    })
    this.#closeReason = undefined
  }

  #checkConnection(now: number): void {
    if (this.#state === 'off') {
      if (this.#dialling || now < this.#retryAt) return
      const addresses = ['', ...this.#fallbackNodes]
      this.#dial([...addresses.splice(this.#refusedDials % addresses.length), ...addresses])
      return
    }
    const silent = now - this.#lastReceivedAt
    const pending = [...this.#inFlight.values()]
    const pingTimeout = PING_TIMEOUT_MS * this.#timeoutFactor
    const unresponsive =
      silent >= pingTimeout &&
      (this.#state === 'authenticating' ||
        pending.some((item) => item.kind === 'ping' && now - item.at >= pingTimeout))
    if (
      unresponsive ||
      pending.some((item) => now - item.at >= REQUEST_TIMEOUT_MS * this.#timeoutFactor)
    ) {
      this.#timeoutFactor = Math.min(TIMEOUT_FACTOR_MAX, this.#timeoutFactor * 2)
      this.#actions.push({ type: 'disconnect' })
      this.#onClosed(0, now)
    } else if (this.#state === 'on' && silent >= this.#pingInterval) {
      this.#ping(now)
    }
  }

  /**
   * Refreshes the access token when that is due. This is needed even on an open connection, because
   * a device that stops refreshing its token counts as offline.
   */
  #checkToken(now: number): void {
    if (this.#state !== 'on' || now < this.#renewAt) return
    this.#renewAt = now + REFRESH_INTERVAL_MS_MIN
    this.#actions.push({ type: 'refreshToken' })
  }

  /**
   * Sends a ping, at most one per ping timeout.
   *
   * A node answers pings immediately. If no pong arrives, either the node is dead, or the pong is
   * queued behind a large frame on a slow network. In the second case the client must keep sending
   * pings, or the node considers the client offline.
   */
  #ping(now: number): void {
    if (
      [...this.#inFlight.values()].some(
        (pending) => pending.kind === 'ping' && now - pending.at < PING_TIMEOUT_MS,
      )
    )
      return
    this.#sendRequest({ kind: 'ping', at: now }, (tag) => ({ type: 'ping', tag }))
  }

  /**
   * Starts a connection attempt. By default the configured URL (the empty address) is tried first,
   * since it may route to any live node.
   */
  #dial(addresses = ['', ...this.#fallbackNodes]): void {
    if (this.#dialling || addresses.length === 0) return
    this.#dialling = true
    this.#actions.push({ type: 'dial', addresses })
  }

  #onFrame(frame: ServerFrame, now: number): void {
    this.#lastReceivedAt = now
    const pending = 'tag' in frame ? this.#inFlight.get(frame.tag) : undefined
    if ('tag' in frame) this.#inFlight.delete(frame.tag)
    if (pending && 'problem' in frame && frame.problem?.code === 'unavailable')
      this.#onRefusedByNode(now)
    switch (frame.type) {
      case 'welcome':
        this.#onWelcome(frame, now)
        break
      case 'sent':
        if (pending?.kind === 'message') this.#onSent(pending, frame, now)
        break
      case 'changed':
        if (pending?.kind === 'op') this.#onOpResponse(pending.id, frame.problem, now)
        break
      case 'page':
        if (
          pending?.kind === 'page' &&
          !frame.problem &&
          frame.messages.every(({ conversation }) => conversation === pending.conversation)
        ) {
          const page = {
            conversation: pending.conversation,
            before: pending.before,
            expired: frame.expired,
            last: frame.last,
            changes: pending.changes,
          }
          this.#record({ type: 'messages', messages: frame.messages, page })
        }
        break
      case 'heads':
        this.#onHeads(frame.heads, now)
        break
      case 'listChanged':
        this.#actions.push({ type: 'syncList' })
        break
      case 'deliver':
        this.#onDeliver(frame.messages, now)
        break
      case 'changes':
        this.#onChanges(frame.changes, now)
        break
      case 'listFlags':
      case 'entryChanged':
      case 'status':
        this.#record(frame)
        break
      case 'confirmed':
        if (frame.read > 0)
          this.#record({
            type: 'read',
            conversation: frame.conversation,
            seq: frame.read,
            acknowledged: true,
          })
        if (pending?.kind === 'channelRead')
          this.#onChannelReadResponse(pending.conversation, frame.problem, now)
        break
      case 'typing':
        this.#emit({
          kind: 'typing',
          conversation: frame.conversation,
          user: frame.user,
          on: frame.on,
        })
        break
      case 'presence':
        this.#emit({ kind: 'presence', users: frame.users })
        if (frame.users.some(({ pending }) => pending)) this.#onWatchRefused(now)
        break
      case 'partial':
        this.#emit({ kind: 'partial', partial: frame.partial })
        break
      case 'newGroup':
        this.#actions.push({
          type: 'fetchEntry',
          conversation: frame.conversation,
          reason: 'joined',
        })
        break
      case 'left':
        this.#record({ type: 'left', conversation: frame.conversation })
        break
      case 'resume':
        if (frame.token) this.#record({ type: 'resume', token: frame.token })
        break
      case 'goAway':
        this.#onGoAway(frame, now)
        break
      case 'nodes':
        this.#fallbackNodes = frame.nodes.slice(0, FALLBACK_NODES_MAX)
        break
      case 'problem':
        // The node is about to close the connection. Take the reason from this frame, because a
        // proxy may not forward the close code.
        this.#closeReason = frame.problem
        if (isAuthProblem(frame.problem)) this.#actions.push({ type: 'invalidateToken' })
        break
      case 'caughtUp':
        this.#caughtUp = true
        // The node may have skipped the missed messages of some conversations, and sent only their
        // heads. A head has no message preview, and it may be newer than the list changes that were
        // fetched on connecting. So sync the conversation list again to get the previews.
        if (this.#gaps.size > 0) this.#actions.push({ type: 'syncList' })
        for (const conversation of this.#readSeqs.keys()) this.#confirmRead(conversation, now)
        break
      case 'pong':
        if (pending && now - pending.at < PING_TIMEOUT_MS) this.#timeoutFactor = 1
        break
      case 'changesConfirmed':
      case 'other':
        break
    }
  }

  #onGoAway({ resume, nodes }: Extract<ServerFrame, { type: 'goAway' }>, now: number): void {
    if (resume) this.#record({ type: 'resume', token: resume })
    if (nodes.length > 0) this.#fallbackNodes = nodes.slice(0, FALLBACK_NODES_MAX)
    this.#onRefusedByNode(now)
  }

  /**
   * Schedules a move away from a node that sent `goAway` or cannot serve requests.
   *
   * The client normally moves at once. If the previous node has just done the same, there may be an
   * outage, so the client first waits for a random delay.
   */
  #onRefusedByNode(now: number): void {
    const isRepeated = now < this.#refusedAt + OUTAGE_WINDOW_MS
    this.#refusedAt = now
    if (this.#dialling || this.#leaveAt !== Infinity) return
    this.#leaveAt = isRepeated ? now + (OUTAGE_DELAY_MS * (1 + this.random())) / 2 : now
    if (isRepeated) this.#setUnavailable(true)
  }

  #setUnavailable(isUnavailable: boolean): void {
    if (isUnavailable === this.#isUnavailable) return
    this.#isUnavailable = isUnavailable
    if (this.#state === 'on') this.#emitOn()
  }

  #emitOn(): void {
    this.#emit({
      kind: 'connection',
      state: 'on',
      retryAt: 0,
      ...(this.#isUnavailable ? { problem: UNAVAILABLE } : {}),
    })
  }

  /** Dials another node when that is due. The old connection stays in use until the new one opens. */
  #checkAvailability(now: number): void {
    if (this.#backoffs.size === 0 && now >= this.#refusedAt + OUTAGE_WINDOW_MS)
      this.#setUnavailable(false)
    if (this.#state !== 'on' || now < this.#leaveAt) return
    this.#leaveAt = Infinity
    // If the last attempt to leave this node led back to the same node, the configured URL
    // evidently routes to it. In that case, dial the other nodes directly.
    const isSameNode = this.#drainingNode > 0 && this.#node === this.#drainingNode
    this.#drainingNode = this.#node
    this.#dial(isSameNode ? this.#fallbackNodes : undefined)
  }

  #onWelcome(
    { resume, node, nodes }: Extract<ServerFrame, { type: 'welcome' }>,
    now: number,
  ): void {
    this.#state = 'on'
    this.#node = node
    // The configured URL may have routed the client back to the node that sent `goAway`. If so,
    // dial the addresses from the `goAway` frame. The first of them is the node to which the client
    // was asked to move.
    if (node === this.#drainingNode) this.#dial(this.#fallbackNodes)
    else this.#drainingNode = 0
    if (nodes.length > 0) this.#fallbackNodes = nodes.slice(0, FALLBACK_NODES_MAX)
    this.#attempts = 0
    this.#refusedDials = 0
    this.#abandonRequests(now)
    this.#backoffs.clear()
    this.#pageRequestedAt.clear()
    // The cluster may not have persisted the confirmations that were sent on an earlier connection,
    // so forget them and confirm again.
    this.#confirmedReadSeqs.clear()
    this.#deliveredSeqs.clear()
    this.#channels.clear()
    this.#gaps.clear()
    this.#unsentReads.clear()
    this.#caughtUp = false
    if (resume) this.#record({ type: 'resume', token: resume })
    this.#actions.push({ type: 'syncList', isNewConnection: true })
    this.#emitOn()
    this.#watchRetryAt = Infinity
    this.#watchRefusals = 0
    if (this.#watched.length > 0) this.#sendWatch()
  }

  #onHeads(heads: Head[], now: number): void {
    this.#record({ type: 'heads', heads, at: now })
    for (const head of heads) {
      const { conversation } = head
      if (isChannelHead(head)) {
        this.#channels.add(conversation)
        this.#confirmedReadSeqs.set(conversation, head.read)
      } else {
        this.#gaps.set(conversation, head.last)
        this.#deliveredSeqs.set(conversation, head.last)
      }
      this.#confirmRead(conversation, now)
      if (this.#caughtUp) this.#actions.push({ type: 'fetchEntry', conversation, reason: 'joined' })
    }
    // A channel's head tells the client where live delivery starts: the node skips the messages,
    // edits and deletions up to that point. A history page that was requested earlier may lack
    // those edits and deletions, so ignore the responses still in flight for these channels.
    //
    // If the head skips changes that the store has not seen, the store also discards the channel's
    // messages (see `applyHead`). Timelines must be able to fetch both the ignored and the
    // discarded pages again at once, so clear the request times that throttle repeated requests.
    const ids = new Set(heads.filter(isChannelHead).map((head) => head.conversation))
    for (const [tag, pending] of this.#inFlight) {
      if (pending.kind === 'page' && ids.has(pending.conversation))
        this.#inFlight.set(tag, { kind: 'other', at: pending.at })
    }
    for (const page of this.#pageRequestedAt.keys())
      if (ids.has(page.split(' ')[0]!)) this.#pageRequestedAt.delete(page)
  }

  /**
   * Notes that a delivered message is still waiting to be decrypted. Until it is, the client must
   * not confirm a read of that message or of a later one.
   */
  onDeliveryDelayed({ conversation }: Message): void {
    if (!this.#deliveredSeqs.has(conversation)) this.#deliveredSeqs.set(conversation, 0)
  }

  /** Records the messages, then confirms the last one of each conversation. */
  #onDeliver(messages: Message[], now: number): void {
    this.#record({ type: 'messages', messages })
    const last = new Map(messages.map((message) => [message.conversation, message.seq]))
    for (const [conversation, seq] of last) {
      if (this.#channels.has(conversation)) continue
      this.#deliveredSeqs.set(conversation, seq)
      this.#confirmRead(conversation, now)
      this.#confirmDelivered(conversation, now)
    }
  }

  #confirmDelivered(conversation: ConversationId, now: number): void {
    const seq = this.#deliveredSeqs.get(conversation) ?? 0
    if (!this.#gaps.has(conversation) && (this.#confirmedReadSeqs.get(conversation) ?? 0) < seq)
      this.#confirm(conversation, seq, false, now)
  }

  #closeGap(conversation: ConversationId, seq: number, now: number): void {
    if (this.#state !== 'on' || seq < (this.#gaps.get(conversation) ?? Infinity)) return
    this.#gaps.delete(conversation)
    this.#confirmDelivered(conversation, now)
  }

  #onChanges(changes: Change[], now: number): void {
    this.#record({ type: 'changes', changes })
    for (const pending of this.#inFlight.values()) {
      if (pending.kind === 'page')
        pending.changes.push(
          ...changes.filter((change) => change.conversation === pending.conversation),
        )
    }
    const others = changes.filter((change) => !this.#channels.has(change.conversation))
    const last = new Map(others.map((change) => [change.conversation, change.number]))
    for (const [conversation, change] of last) {
      this.#sendRequest({ kind: 'other', at: now }, (tag) => ({
        type: 'confirmChanges',
        tag,
        conversation,
        change,
      }))
    }
  }

  #markRead(conversation: ConversationId, seq: number, now: number): void {
    if (seq <= (this.#readSeqs.get(conversation) ?? 0)) return
    this.#readSeqs.set(conversation, seq)
    this.#record({ type: 'read', conversation, seq })
    this.#confirmRead(conversation, now)
  }

  /**
   * Confirms the read cursor, but no further than the messages that were delivered in order.
   *
   * The user can read a message from a history page before the node has delivered it. Confirming
   * that message would stop the node from ever delivering it. An encrypted message is only
   * decrypted on delivery, so it would stay unreadable.
   *
   * The limit does not apply if the connection has caught up and has delivered nothing in this
   * conversation.
   */
  #confirmRead(conversation: ConversationId, now: number): void {
    if (this.#channels.has(conversation)) return void this.#unsentReads.add(conversation)
    const delivered = this.#deliveredSeqs.get(conversation) ?? (this.#caughtUp ? Infinity : 0)
    const seq = Math.min(this.#readSeqs.get(conversation) ?? 0, delivered)
    if (this.#state !== 'on' || seq <= (this.#confirmedReadSeqs.get(conversation) ?? 0)) return
    this.#confirmedReadSeqs.set(conversation, seq)
    this.#confirm(conversation, seq, true, now)
  }

  /**
   * Sends the latest read marker of each channel, unless an earlier marker of that channel is still
   * in flight.
   */
  #flushChannelReads(now: number): void {
    if (this.#state !== 'on' || this.#unsentReads.size === 0) return
    const busy = new Set(
      [...this.#inFlight.values()].flatMap((pending) =>
        pending.kind === 'channelRead' ? pending.conversation : [],
      ),
    )
    for (const conversation of this.#unsentReads) {
      if (busy.has(conversation) || this.#isBackingOff(readKey(conversation))) continue
      this.#unsentReads.delete(conversation)
      const seq = this.#readSeqs.get(conversation) ?? 0
      if (seq <= (this.#confirmedReadSeqs.get(conversation) ?? 0)) continue
      this.#confirmedReadSeqs.set(conversation, seq)
      this.#sendRequest({ kind: 'channelRead', conversation, at: now }, (tag) => ({
        type: 'confirm',
        tag,
        conversation,
        seq,
        read: true,
      }))
    }
  }

  #onChannelReadResponse(
    conversation: ConversationId,
    problem: Problem | undefined,
    now: number,
  ): void {
    if (!problem?.retryable && !problem?.unknown)
      return void this.#backoffs.delete(readKey(conversation))
    this.#confirmedReadSeqs.delete(conversation)
    this.#unsentReads.add(conversation)
    this.#backOff(readKey(conversation), problem.retryAfter, now)
  }

  #confirm(conversation: ConversationId, seq: number, read: boolean, now: number): void {
    this.#sendRequest({ kind: 'other', at: now }, (tag) => ({
      type: 'confirm',
      tag,
      conversation,
      seq,
      read,
    }))
  }

  #fetch(conversation: ConversationId, before: number, now: number): void {
    const page = `${conversation} ${before}`
    if (
      this.#state !== 'on' ||
      now - (this.#pageRequestedAt.get(page) ?? -Infinity) < PAGE_REFETCH_INTERVAL_MS
    )
      return
    this.#pageRequestedAt.set(page, now)
    this.#sendRequest({ kind: 'page', conversation, before, changes: [], at: now }, (tag) => ({
      type: 'history',
      tag,
      conversation,
      before,
    }))
  }

  #watch(users: string[]): void {
    const wanted = [...users].sort()
    if (wanted.join('\n') === this.#watched.join('\n')) return
    this.#watched = wanted
    if (this.#state === 'on') this.#sendWatch()
  }

  /**
   * Schedules sending the watch list again. A node that has reached a limit drops entries from the
   * list, and only restores them when the client sends the list again.
   */
  #onWatchRefused(now: number): void {
    // A retry may already be scheduled, because the refusals for one watch list can arrive in
    // several frames.
    if (this.#watchRetryAt !== Infinity) return
    const backoff = Math.min(WATCH_RETRY_MS_MAX, WATCH_RETRY_INITIAL_MS * 2 ** this.#watchRefusals)
    this.#watchRefusals += 1
    this.#watchRetryAt = now + (backoff * (1 + this.random())) / 2
  }

  /**
   * Sends the list of watched users. The frame is not tracked as a request in flight, because a
   * node sends no response if it accepts the list. Only a rejection carries the frame's tag.
   */
  #sendWatch(): void {
    this.#watchRetryAt = Infinity
    this.#sendFrame({ type: 'watch', tag: ++this.#lastTag, users: this.#watched })
  }

  /**
   * Sends the queued operations, and the first queued message of each conversation that has no
   * message in flight.
   */
  #flushOutbox(now: number): void {
    for (const [key, backoff] of this.#backoffs)
      if (backoff.until <= now) this.#backoffs.set(key, { ...backoff, until: Infinity })
    if (this.#state !== 'on' || this.#outboxStale) return
    const busy = new Set<string>()
    for (const pending of this.#inFlight.values()) {
      if (pending.kind === 'message') busy.add(pending.conversation)
      if (pending.kind === 'op') busy.add(pending.id)
    }
    for (const message of this.#messages) {
      if (message.failed || busy.has(message.conversation)) continue
      busy.add(message.conversation)
      if (!this.#isBackingOff(message.conversation)) this.#sendMessage(message, now)
    }
    for (const op of this.#ops) {
      if (busy.has(op.id) || this.#isBackingOff(op.id)) continue
      this.#sendRequest({ kind: 'op', id: op.id, at: now }, (tag) => ({ type: 'change', tag, op }))
    }
  }

  #sendMessage(message: OutgoingMessage, now: number): void {
    if (message.files.some((file) => !file.uri)) {
      if (!this.#uploading.has(message.id)) this.#actions.push({ type: 'upload', message })
      this.#uploading.add(message.id)
      return
    }
    if (!message.tried) this.#record({ type: 'tried', id: message.id })
    message.tried = true
    const { id, conversation, order } = message
    if (!this.#lostAt.has(id)) this.#lostAt.set(id, -Infinity)
    const predecessor = this.#lastStored.get(conversation) ?? 0
    this.#sendRequest(
      { kind: 'message', id, conversation, counted: order > 0, at: now },
      (tag) => ({ type: 'send', tag, message, predecessor }),
    )
  }

  #onUploaded(message: OutgoingMessage, problem: Problem | undefined, now: number): void {
    this.#uploading.delete(message.id)
    // The message may have been discarded during the upload.
    const isQueued = this.#messages.some((item) => item.id === message.id)
    if (problem?.retryable) this.#backOff(message.conversation, problem.retryAfter, now)
    else if (problem && isQueued)
      this.#onRefused(message.id, message.conversation, message.order, problem)
    this.#outboxStale = true
  }

  #onSent(
    pending: Extract<PendingRequest, { kind: 'message' }>,
    frame: Extract<ServerFrame, { type: 'sent' }>,
    now: number,
  ): void {
    const { id, conversation, counted } = pending
    const { stored, problem } = frame
    const message = this.#messages.find((item) => item.id === id)
    const notMemberSince = this.#notMemberSince.get(id) ?? now
    this.#notMemberSince.delete(id)
    if (stored) {
      this.#backoffs.delete(conversation)
      this.#refusedAt = -Infinity
      this.#setUnavailable(false)
      this.#lastStored.set(conversation, fingerprint(id))
      // The node does not deliver a message back to the connection that sent it. So if this message
      // is the next in order, count it as delivered here.
      if (this.#deliveredSeqs.get(conversation) === stored.seq - 1)
        this.#deliveredSeqs.set(conversation, stored.seq)
      this.#record({ type: 'stored', id, ...stored })
    } else if (!problem || problem.retryable || problem.unknown) {
      if (!problem || problem.unknown) this.#lostAt.set(id, now)
      this.#backOff(conversation, problem?.retryAfter ?? 0, now)
      return
    } else if (problem.code === 'wrong_predecessor') {
      this.#lastStored.set(conversation, problem.expected)
      return
    } else if (
      (REVERSIBLE_CODES.has(problem.code) && this.#mayStillBeStored(id, now)) ||
      (problem.code === 'not_a_member' && now - notMemberSince < MEMBERSHIP_GRACE_MS)
    ) {
      if (problem.code === 'not_a_member') this.#notMemberSince.set(id, notMemberSince)
      this.#backOff(conversation, problem.retryAfter, now)
      return
    } else if (KEY_REFUSAL_CODES.has(problem.code)) {
      this.#record({ type: 'ciphertextRefused', id, conversation, problem })
      this.#backOff(conversation, problem.retryAfter, now) // The handshake may still be in flight.
    } else if (problem.code === 'out_of_order') {
      this.#record({ type: 'renumber', conversation, next: problem.expected })
    } else if (problem.code === 'conflict' && counted) {
      // Another message already has this order number. Retry without one, so that only the id
      // identifies the message. The response then reports the device's current order counter.
      this.#record({ type: 'unnumbered', id })
    } else {
      this.#backoffs.delete(conversation) // The next message must not inherit a long backoff.
      this.#onRefused(id, conversation, message?.order ?? 0, problem)
    }
    this.#outboxStale = true
  }

  /**
   * Marks a refused message as failed. The message was definitely not stored, so the next message
   * reuses its order number.
   */
  #onRefused(id: string, conversation: ConversationId, order: number, problem: Problem): void {
    this.#record({ type: 'failed', id, problem })
    if (STALE_ENTRY_CODES.has(problem.code))
      this.#actions.push({ type: 'fetchEntry', conversation, reason: 'changed' })
    if (order > 0) this.#record({ type: 'renumber', conversation, next: order })
  }

  #onOpResponse(id: string, problem: Problem | undefined, now: number): void {
    if (problem && (problem.retryable || problem.unknown))
      return this.#backOff(id, problem.retryAfter, now)
    this.#record({ type: 'opCompleted', id, problem })
    this.#outboxStale = true
  }

  #isBackingOff(key: string): boolean {
    const backoff = this.#backoffs.get(key)
    return backoff !== undefined && backoff.until !== Infinity
  }

  /** Exponential backoff with jitter. */
  #backOff(key: string, retryAfter: number, now: number): void {
    const times = (this.#backoffs.get(key)?.times ?? 0) + 1
    const backoff = Math.min(BACKOFF_MS_MAX, RETRY_INITIAL_MS * 2 ** (times - 1))
    this.#backoffs.set(key, {
      times,
      until: now + Math.max(retryAfter, backoff / 2) + (this.random() * backoff) / 2,
    })
  }

  #sendRequest(pending: PendingRequest, frame: (tag: number) => ClientFrame): void {
    const tag = ++this.#lastTag
    this.#inFlight.set(tag, pending)
    this.#sendFrame(frame(tag))
  }

  #sendFrame(frame: ClientFrame): void {
    this.#actions.push({ type: 'sendFrame', frame })
  }
  #record(entry: StoreRecord): void {
    this.#actions.push({ type: 'record', entry })
  }
  #emit(update: LiveEvent): void {
    this.#actions.push({ type: 'emit', update })
  }
}

/** The backoff key of a channel's read marker. */
function readKey(conversation: ConversationId): string {
  return `read ${conversation}`
}
