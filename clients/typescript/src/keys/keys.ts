// Connects the engine to end-to-end encryption. The encryption rules themselves are in the Rust
// crate clients/e2ee, which runs as a WebAssembly module in a worker (decision 31).
//
// That module is loaded on demand, so it may become available late or never. This class therefore
// makes the one decision that cannot wait for the module: whether a conversation is known to be
// encrypted. Messages of a plaintext conversation are sent and shown without the module. Messages
// of an encrypted conversation wait until the module has loaded.
//
// The engine works in batches. It calls `begin`, then any other methods, then `finish`. It stores
// the result of `finish` before it sends or shows anything. If a batch fails, the engine closes
// this object and makes a new one from the store.

import { boundCount } from '../bounds.js'
import type { Problem } from '../errors.js'
import type { ConversationId, Peer } from '../ids.js'
import type {
  Change,
  Conversation,
  EncryptedPayload,
  Message,
  OutgoingMessage,
} from '../records.js'
import { monotonicNow } from '../runtime.js'
import { decodeBody, encodeBody } from '../wire.js'
import { hideUnexpectedPlaintext, isEncryptedAt, withoutContent } from './boundary.js'
import { Keyring } from './keyring.js'
import type { BatchResult, ConversationStatus, MembersChange } from './module-types.js'
import { PlaintextChecks } from './plaintext-check.js'
import type { KeyRequest, KeyResponse } from './requests.js'
import type { ConversationKeys, EncryptionRequest, KeyStore, KeysUpdate } from './store.js'

/** The most rows of the `keys` table that stay in memory between batches. */
const CACHED_ROWS_MAX = 1_000
/**
 * The most membership changes that are queued while the module has not loaded. Further changes are
 * dropped. The module finds out about those when the cluster refuses a message.
 */
const WAITING_CHANGES_MAX = 10_000

const NO_DEVICE = '0'.repeat(16)

/**
 * A key request with the `number` that the encryption module gave it. `number` is absent if the
 * request comes from the SDK itself, to ask whether a conversation is encrypted.
 */
export type NumberedRequest = KeyRequest & { number?: number }

type Sending = Map<ConversationId, ConversationStatus | 'plaintext' | 'waiting'>

export class Keys {
  readonly keyring: Keyring
  /** The user has, or has had, an encrypted conversation. */
  readonly hasEncrypted: boolean
  readonly #checks = new PlaintextChecks()
  readonly #rows = new Map<ConversationId, ConversationKeys | undefined>()
  readonly #changedRows = new Set<ConversationId>()
  /** The last status of each conversation as JSON, so that only changes are stored. */
  readonly #reported = new Map<ConversationId, string>()
  #reportedWarnings: string | undefined
  /**
   * The sending status of each conversation with waiting messages, as of the last call of
   * `sendable`.
   */
  #sending: Sending = new Map()
  #lastQueued = 0
  /** For each queued message that has been encrypted, maps the message's id to its conversation. */
  readonly #ciphertexts = new Map<string, ConversationId>()
  /** This device's unanswered handshakes. A conversation has at most one. */
  readonly #handshakes = new Map<ConversationId, OutgoingMessage>()
  /**
   * `#encrypted`, `#memberChanges` and `#rewritten` hold updates that have not been passed to the
   * encryption module yet.
   */
  readonly #encrypted = new Map<ConversationId, Peer>()
  readonly #memberChanges: MembersChange[] = []
  readonly #rewritten = new Set<ConversationId>()
  #handled: EncryptionRequest[] = []
  #isImported = false

  /** `onLoaded` is called when an attempt to load the module has ended. */
  static async open(
    me: { user: string; device: string },
    store: KeyStore,
    onLoaded: () => void,
    now = monotonicNow,
  ): Promise<Keys> {
    const stored = await store.start()
    return new Keys(me, store, new Keyring(me, store, stored, onLoaded), stored.hasEncrypted, now)
  }

  private constructor(
    private readonly me: { user: string; device: string },
    private readonly store: KeyStore,
    keyring: Keyring,
    hasEncrypted: boolean,
    private readonly now: () => number,
  ) {
    this.keyring = keyring
    this.hasEncrypted = hasEncrypted
  }

  /**
   * Whether encrypted messages can be processed now. If not, the caller must hold them back,
   * because processing them would lose them.
   */
  get canReceive(): boolean {
    return this.keyring.isReady || !this.keyring.hasSecrets
  }

  /** Returns the monotonic time at which a request may become due. */
  wakeAt(now: number): number {
    return Math.min(this.#checks.wakeAt(now), this.keyring.wakeAt)
  }

  /**
   * Loads the module because something is waiting for it. If loading has failed before, this does
   * nothing: only the engine retries a failed load.
   */
  need(): void {
    if (!this.keyring.failure) this.keyring.load()
  }

  async #readRows(ids: ConversationId[]): Promise<void> {
    const missing = [...new Set(ids)].filter((id) => !this.#rows.has(id))
    if (missing.length === 0) return
    const rows = await this.store.conversations(missing)
    for (const [at, id] of missing.entries()) this.#rows.set(id, rows[at])
  }

  async #row(id: ConversationId): Promise<ConversationKeys | undefined> {
    await this.#readRows([id])
    return this.#rows.get(id)
  }

  async #updateRow(id: ConversationId, fields: Partial<ConversationKeys>): Promise<void> {
    const old = await this.#row(id)
    const row: ConversationKeys = {
      id,
      state: 'outside',
      encryptedFrom: 0,
      members: [],
      ...old,
      ...fields,
    }
    if (JSON.stringify(row) === JSON.stringify(old)) return
    this.#rows.set(id, row)
    this.#changedRows.add(id)
  }

  /**
   * Records that the conversation is encrypted. If `seq` is given, also records that the message at
   * `seq` is encrypted.
   */
  async #markEncrypted(id: ConversationId, seq = 0): Promise<void> {
    const { state, encryptedFrom = 0 } = (await this.#row(id)) ?? {}
    await this.#updateRow(id, {
      state: state === 'joined' ? state : 'outside',
      encryptedFrom:
        encryptedFrom > 0 && seq > 0 ? Math.min(encryptedFrom, seq) : encryptedFrom || seq,
    })
  }

  /** Prepares the module for calls about a conversation. */
  readonly #use = async (id: ConversationId): Promise<void> => {
    await this.keyring.use(id)
    if (!(await this.#row(id))?.isRewritten) return
    await this.keyring.call('historyRewritten', id)
    await this.#updateRow(id, { isRewritten: false })
  }

  /**
   * Records that the histories of these conversations were rewritten, as discovered in the last
   * batch.
   */
  onRewritten(ids: ConversationId[]): void {
    for (const id of ids) {
      for (const cache of [this.#rows, this.#reported, this.#handshakes]) cache.delete(id)
      this.#rewritten.add(id)
    }
  }

  /** Starts a batch. */
  async begin(): Promise<void> {
    if (this.#rows.size > CACHED_ROWS_MAX) {
      this.#rows.clear()
      this.#reported.clear()
    }
    this.#isImported = await this.keyring.begin(this.#use)
    if (!this.keyring.isReady) return
    for (const id of this.#rewritten) if ((await this.#row(id))?.isRewritten) await this.#use(id)
    this.#rewritten.clear()
    await this.#tellModule()
  }

  async #tellModule(): Promise<void> {
    if (this.#encrypted.size + this.#memberChanges.length === 0) return
    if (!this.keyring.isReady) return this.need()
    for (const [id, peer] of this.#encrypted) {
      await this.#use(id)
      await this.keyring.call('noteEncrypted', this.now(), id, peer)
    }
    this.#encrypted.clear()
    for (const change of this.#memberChanges.splice(0)) {
      await this.#use(change.conversation)
      await this.keyring.call('membersChanged', change)
    }
  }

  /** Starts joining conversations that are known to be encrypted, so that this device can read their next message. */
  async joinListed(all: { id: ConversationId; peer: Peer }[]): Promise<void> {
    await this.#readRows(all.map(({ id }) => id))
    for (const { id, peer } of all) {
      if (this.#rows.get(id)?.state === 'joined') continue
      await this.#markEncrypted(id)
      this.#encrypted.set(id, peer)
    }
    await this.#tellModule()
  }

  /**
   * Passes the user's requests to turn encryption on, and the cancellations of such requests, to
   * the module.
   */
  async handleRequests(requests: EncryptionRequest[]): Promise<void> {
    for (const request of requests) {
      const { id, peer, isCancelled } = request
      const { state = 'plaintext' } = (await this.#row(id)) ?? {}
      // If the conversation is still in the state `plaintext`, the module has not received a
      // request for encryption. A cancellation then has nothing to undo, so it skips the module.
      if (!isCancelled || state !== 'plaintext') {
        if (!this.keyring.isReady) {
          this.need()
          continue
        }
        await this.#use(id)
        if (isCancelled) await this.keyring.call('cancelEncryption', id)
        else await this.keyring.call('requireEncryption', id, peer)
        if (state === 'plaintext') await this.#updateRow(id, { state: 'requested' })
        this.#reported.delete(id)
      }
      this.#handled.push(request)
    }
  }

  /**
   * Returns the pending handshakes, followed by the messages that can be sent now. `rows` are the
   * conversations of the messages that have not failed. Call `handleRequests` first.
   */
  async sendable(messages: OutgoingMessage[], rows: Conversation[]): Promise<OutgoingMessage[]> {
    const waiting = messages.filter(({ failed }) => !failed)
    this.#ciphertexts.clear()
    for (const { id, conversation, sealed } of waiting)
      if (sealed) this.#ciphertexts.set(id, conversation)
    await this.#readRows(waiting.map(({ conversation }) => conversation))
    const byId = new Map(rows.map((row) => [row.id, row]))
    const fresh = waiting.filter(({ place }) => place > this.#lastQueued)
    const withNewMessage = new Set(fresh.map(({ conversation }) => conversation))
    this.#lastQueued = Math.max(this.#lastQueued, fresh.at(-1)?.place ?? 0)
    const sending: Sending = new Map()
    const unknown = new Map<ConversationId, Peer>()
    for (const { conversation: id, peer } of waiting) {
      if (sending.has(id)) continue
      const { encrypted, encryptionRequested } = byId.get(id) ?? {}
      const state = this.#rows.get(id)?.state
      // Once a conversation is known to be encrypted, every session in this browser treats it as
      // encrypted, whatever a node claims.
      const isEncrypted = encrypted || state === 'outside' || state === 'joined'
      if (!isEncrypted && !encryptionRequested && state !== 'requested') {
        if (!state) unknown.set(id, peer)
        sending.set(id, state ?? 'waiting')
      } else if (this.keyring.isReady) {
        if (isEncrypted) await this.joinListed([{ id, peer }])
        await this.#use(id)
        const status = await this.keyring.call('prepareSend', id, peer, withNewMessage.has(id))
        // Even if the module reports that encryption was cancelled, another tab may have just
        // stored a new request for encryption. In that case, the messages must keep waiting.
        sending.set(id, status.state === 'cancelled' && encryptionRequested ? 'waiting' : status)
      } else {
        this.need()
        sending.set(id, 'waiting')
      }
    }
    this.#sending = sending
    this.#checks.setWanted(unknown)
    const isSendable = ({ failed, conversation, relation }: OutgoingMessage) =>
      failed || (relation ? this.#encrypts(conversation) === true : this.canSend(conversation))
    return [...this.#handshakes.values(), ...messages.filter(isSendable)]
  }

  /** Whether the conversation's waiting messages can be sent now, encrypted or not. */
  canSend(id: ConversationId): boolean {
    return this.#encrypts(id) !== undefined
  }

  /**
   * Whether the conversation's messages must be encrypted. Undefined while no message can be sent
   * in it.
   */
  #encrypts(id: ConversationId): boolean | undefined {
    const status = this.#sending.get(id) ?? 'waiting'
    if (typeof status === 'string') return status === 'plaintext' ? false : undefined
    return status.canSend ? status.state === 'joined' : undefined
  }

  /**
   * Whether a file for this conversation must be encrypted. Undefined if that cannot be decided
   * yet, because this device has no keys for the conversation but may not send plaintext to it
   * either.
   */
  encryptsFiles(id: ConversationId): boolean | undefined {
    return this.hasKeys(id) ? true : this.#encrypts(id)
  }

  /**
   * Whether this device is in the conversation's MLS group. Only valid for a conversation with
   * waiting messages.
   */
  hasKeys(id: ConversationId): boolean {
    const status = this.#sending.get(id)
    return typeof status === 'object' && status.state === 'joined'
  }

  /**
   * Whether it is still unknown if messages can be sent in the conversation. While this is true, it
   * is too early to fail the waiting messages. The result is only valid for a conversation that has
   * waiting messages.
   */
  isUndecided(id: ConversationId): boolean {
    return this.#checks.isUndecided(id)
  }

  /**
   * Prepares the first attempt to send a message. Returns its ciphertext, or `'plaintext'` if it is
   * to be sent unencrypted, or undefined if it cannot be sent yet.
   */
  async encrypt(message: OutgoingMessage): Promise<EncryptedPayload | 'plaintext' | undefined> {
    const { id, conversation } = message
    const state = (await this.#row(conversation))?.state
    if (state === 'plaintext' && !message.relation)
      return this.#encrypts(conversation) === false ? 'plaintext' : undefined
    if (state !== 'joined' || !this.keyring.isReady) return undefined
    await this.#use(conversation)
    const sealed = await this.keyring.call('encrypt', conversation, id, encodeBody(message))
    if (!sealed?.message) return undefined
    this.#ciphertexts.set(id, conversation)
    return { epoch: sealed.epoch, message: sealed.message }
  }

  /** Processes messages that were delivered in order. Requires `canReceive` if any is encrypted. */
  async decryptIncoming(messages: Message[]): Promise<Message[]> {
    const decrypted: Message[] = []
    for (const message of messages) decrypted.push(await this.#receive(message))
    return decrypted
  }

  async #receive(message: Message): Promise<Message> {
    const { conversation: id, peer, sender } = message
    if (!message.sealed) return hideUnexpectedPlaintext(message, await this.#row(id))
    const empty = withoutContent(message)
    await this.#markEncrypted(id, message.seq)
    if (!this.keyring.isReady) {
      // The module is not loaded. That can only be the case here if this device has never had keys,
      // so the message cannot have been encrypted for this device. Start joining the conversation,
      // and return the message without content.
      const isFromPeer = peer.kind === 'direct' && sender !== this.me.user
      await this.joinListed([{ id, peer: isFromPeer ? { kind: 'direct', name: sender } : peer }])
      return empty
    }
    // Treat a message without a sending device as forged. An honest node always names the device,
    // and the module does not accept a message without one.
    if (!message.device || message.device === NO_DEVICE) return { ...empty, encryption: 'forged' }
    await this.#use(id)
    const opened = await this.keyring.call('receive', this.now(), message)
    const { status, body, signer, shownNames, newDevices } = opened
    if (status === 'known') return empty
    if (status === 'handshake') return newDevices.length > 0 ? { ...empty, newDevices } : empty
    if (!body) return { ...empty, encryption: status }
    if (message.deleted) return { ...empty, encryption: 'opened' }
    // Treat the message as forged if it has been shown before. The store has records that mark a
    // message as shown, but the module cannot wait for an IndexedDB read. So the module only
    // returns the names of those records, and this code looks them up.
    if (await this.store.hasAnySecret(id, shownNames)) return { ...empty, encryption: 'forged' }
    try {
      return {
        ...empty,
        ...decodeBody(body),
        peer: opened.peer!,
        body,
        signer,
        encryption: 'opened',
      }
    } catch {
      return { ...empty, encryption: 'forged' }
    }
  }

  /**
   * Removes the ciphertext from the messages of a history page.
   *
   * Messages must be decrypted in order, and history pages arrive out of order, so they cannot be
   * decrypted here. If this device can read one of them, it has already stored the content.
   */
  async sanitizeHistory(messages: Message[]): Promise<Message[]> {
    await this.#readRows(messages.map(({ conversation }) => conversation))
    return messages.map((message) =>
      message.sealed
        ? withoutContent(message)
        : hideUnexpectedPlaintext(message, this.#rows.get(message.conversation)),
    )
  }

  /** Applies membership changes, and strips the text from edits of encrypted messages. */
  async processChanges(changes: Change[]): Promise<Change[]> {
    await this.#readRows(changes.map(({ conversation }) => conversation))
    const processed = changes.map((change): Change => {
      const { what, conversation, number, by } = change
      const row = this.#rows.get(conversation)
      if (!row || row.state === 'plaintext') return change
      if (what.kind === 'edited' && isEncryptedAt(row, what.seq))
        return { ...change, what: { kind: 'edited', seq: what.seq } }
      const hasSpace = this.keyring.isReady || this.#memberChanges.length < WAITING_CHANGES_MAX
      if ((what.kind === 'added' || what.kind === 'removed') && hasSpace)
        this.#memberChanges.push({
          conversation,
          number,
          users: what.kind === 'added' ? what.members : [what.member],
          areMembers: what.kind === 'added',
          isOwn: by === this.me.user,
        })
      return change
    })
    await this.#tellModule()
    return processed
  }

  #takeHandshake(id: string): OutgoingMessage | undefined {
    const handshake = [...this.#handshakes.values()].find((pending) => pending.id === id)
    if (handshake) this.#handshakes.delete(handshake.conversation)
    return handshake
  }

  /**
   * Called when the cluster has stored one of this device's messages. If that was a pending
   * handshake, returns the handshake as a `Message`.
   */
  async onStored(id: string, seq: number, at: number): Promise<Message | undefined> {
    const handshake = this.#takeHandshake(id)
    const conversation = handshake?.conversation ?? this.#ciphertexts.get(id)
    if (conversation) await this.#markEncrypted(conversation, seq)
    if (!handshake || !conversation) return undefined
    await this.#use(conversation)
    const newDevices = await this.keyring.call('handshakeAccepted', conversation, id, seq)
    return {
      conversation,
      seq,
      sender: this.me.user,
      device: this.me.device,
      peer: handshake.peer,
      messageId: id,
      at,
      text: '',
      uris: [],
      replyTo: 0,
      edits: 0,
      deleted: false,
      reactions: [],
      encryption: handshake.sealed?.epoch === 0 ? 'beginning' : 'keys',
      chain: '',
      ...(newDevices.length > 0 && { newDevices }),
    }
  }

  /**
   * Handles the cluster's refusal of a message.
   *
   * `conversation` is given if the message was refused only because of that conversation's
   * encryption keys. If it is undefined, the refusal is permanent.
   */
  async onRefused(
    id: string,
    conversation: ConversationId | undefined,
    problem: Problem,
  ): Promise<void> {
    const handshake = this.#takeHandshake(id)
    if (handshake) {
      await this.#use(handshake.conversation)
      await this.keyring.call('handshakeRefused', this.now(), handshake.conversation, id, problem)
    } else if (conversation) {
      if (problem.code === 'encrypted_only') await this.#markEncrypted(conversation)
      if (!this.keyring.isReady || (await this.#row(conversation))?.state === 'plaintext') return
      await this.#use(conversation)
      await this.keyring.call('messageRefused', conversation, problem.code)
    }
  }

  /** Handles the response to a request that `finish` has returned. */
  async onResponse(request: NumberedRequest, response: KeyResponse): Promise<void> {
    // Reject an epoch that is out of range. A handshake for it would be stored, but could never be
    // encoded in a frame.
    if (response.kind === 'encrypted' && response.epoch !== boundCount(response.epoch))
      response = { kind: 'unavailable' }
    if (request.number !== undefined)
      return this.keyring.call('onResponse', this.now(), request.number, response)
    if (request.kind !== 'groupInfo') return
    const { id } = request
    const peer = this.#checks.onResponse(id, response, this.now())
    if (!peer) return
    if (response.kind === 'encrypted') await this.joinListed([{ id, peer }])
    else if (!(await this.#row(id))) await this.#updateRow(id, { state: 'plaintext' })
  }

  /**
   * Ends a batch. Returns what must be stored, if anything, and at most `requestsMax` requests to
   * make after storing it. `behind` lists the conversations with messages that wait to be
   * decrypted.
   */
  async finish(
    requestsMax: number,
    behind: ConversationId[],
  ): Promise<{ update: KeysUpdate | undefined; requests: NumberedRequest[] }> {
    const now = this.now()
    const checks = this.#checks.takeDue(now, requestsMax)
    const result = await this.keyring.finish(now, requestsMax - checks.length, behind)
    const statuses = result ? await this.#takeOver(result) : []
    const update: KeysUpdate = {
      secrets: result?.changes ?? [],
      rows: [...this.#changedRows].map((id) => this.#rows.get(id)!),
      statuses,
      trust: result?.trust,
      handled: this.#handled,
      isImported: this.#isImported,
    }
    this.#changedRows.clear()
    this.#handled = []
    const lists = [update.secrets, update.rows, statuses, update.handled, result?.handshakes ?? []]
    return {
      update: update.trust || lists.some((list) => list.length > 0) ? update : undefined,
      requests: [
        ...checks.map((id) => ({ kind: 'groupInfo' as const, id })),
        ...(result?.requests ?? []),
      ],
    }
  }

  /**
   * Updates this object from the result that the encryption module returned for a batch. Returns
   * the conversation statuses that have changed.
   */
  async #takeOver({ statuses, handshakes, trust }: BatchResult): Promise<ConversationStatus[]> {
    for (const { conversation, peer, id, sealed } of handshakes)
      if (peer) this.#handshakes.set(conversation, handshakeMessage(conversation, peer, id, sealed))
    if (trust) this.#onWarnings(JSON.stringify(trust.warnings))
    const changed = statuses.filter((it) => this.#reported.get(it.id) !== JSON.stringify(it))
    for (const status of changed) {
      const { id, state, canSend, members } = status
      this.#reported.set(id, JSON.stringify(status))
      if (this.#sending.has(id) && !canSend) this.#sending.set(id, status)
      if (state === 'joined' || state === 'outside') await this.#updateRow(id, { state, members })
      // The request for encryption was cancelled, and the module allows plaintext again. Mark the
      // conversation as plaintext, so that it no longer depends on the module.
      else if (state === 'cancelled' && canSend && (await this.#row(id))?.state === 'requested')
        await this.#updateRow(id, { state: 'plaintext' })
    }
    return changed
  }

  /**
   * If the warnings about unapproved devices have changed, asks the module to report the status of
   * every encrypted conversation again (a review).
   *
   * A warning is about a user, so it affects every conversation with that user.
   */
  #onWarnings(warnings: string): void {
    if ((this.#reportedWarnings ?? warnings) !== warnings) this.keyring.requestReview()
    this.#reportedWarnings = warnings
  }
}

function handshakeMessage(
  conversation: ConversationId,
  peer: Peer,
  id: string,
  { epoch, handshake }: EncryptedPayload,
): OutgoingMessage {
  return {
    id,
    conversation,
    peer,
    order: 0,
    place: 0,
    text: '',
    replyTo: 0,
    files: [],
    at: 0,
    tried: true,
    sealed: { epoch, handshake: handshake! },
  }
}
