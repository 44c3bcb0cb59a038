// End-to-end encryption state of one device, without IO: its MLS groups, the key requests they
// need, and message encryption and decryption. The conversation's log orders key changes.
//
// Invariants: nothing is encrypted for a non-member, and no plaintext is sent where encryption is
// requested or may be on. A ciphertext is resent unchanged until the node responds. State changes
// are persisted before a ciphertext is sent, and in one transaction with decrypted messages. An
// unreadable message is marked as such and blocks nothing. After an invalid handshake the device
// replaces the MLS group (decision 55). Nothing is encrypted in a verified conversation while it has a
// device that is not approved (decision 87).

import type { ConversationId, Peer } from '../ids.js'
import type { Problem } from '../errors.js'
import type { Change, Message, NewDevice, OutgoingMessage, EncryptedPayload } from '../records.js'
import {
  encodeCrossSigning,
  type CrossSigning,
  type IdentityKeyPair,
} from '../verification/crypto.js'
import type { Contact, PublishedDevice } from '../verification/trust.js'
import { DeviceWatcher } from '../verification/watcher.js'
import {
  isEncryptedAt,
  MlsGroupState,
  type Mls,
  type StoredIdentity,
  type StoredGroup,
} from './group-state.js'
import { PendingKeyWork, type KeyResponse, type KeyRequest } from './requests.js'
import type { DeviceIdentity } from './identity.js'
import { ensure, ROSTER_MAX } from './limits.js'
import type { VerifiedPackage, OwnKeyPackage } from './mls.js'

/** A key package is replaced at this age, well within its 80-day lifetime. */
const PACKAGE_RENEWAL_MS = 30 * 24 * 3600 * 1000
/**
 * Secrets are retained for the current package and two earlier ones that others may have fetched.
 */
const PACKAGES_RETAINED = 3

export class Keys {
  #identity: StoredIdentity | undefined
  #identityChanged = false
  readonly #groups = new Map<ConversationId, MlsGroupState>()
  readonly #pendingWork = new Map<ConversationId, PendingKeyWork>()
  readonly #dirty = new Set<ConversationId>()
  /** The conversations of the queued messages that have a ciphertext, by message id. */
  readonly #ciphertexts = new Map<string, ConversationId>()
  readonly #publishing = new PendingKeyWork()
  /** The MLS library is loaded, and `crossSigning` is known. Until then no key package is published. */
  isReady = false
  /** What this device's key package must say. */
  crossSigning: CrossSigning<IdentityKeyPair> | undefined
  readonly watcher: DeviceWatcher

  /** Restores the state from stored rows, if any. */
  constructor(
    private readonly me: DeviceIdentity,
    private readonly mls: () => Promise<Mls>,
    rows: (StoredGroup | StoredIdentity)[],
  ) {
    this.watcher = new DeviceWatcher(me.user, () => this.#identity?.signer.publicKey)
    for (const row of rows) {
      if (row.id === '') {
        this.#identity = row as StoredIdentity
      } else {
        this.#groups.set(row.id, new MlsGroupState(row.id, me, mls, row as StoredGroup))
        this.#pendingWork.set(row.id, new PendingKeyWork())
      }
    }
  }

  /** Returns the rows that changed since the last call, to be persisted. */
  takeChanges(): (StoredGroup | StoredIdentity)[] {
    const rows: (StoredGroup | StoredIdentity)[] = [...this.#dirty].map(
      (id) => this.#groupForUpdate(id).row,
    )
    for (const row of rows) this.watcher.onTree(row as StoredGroup)
    if (this.#identityChanged && this.#identity) rows.push(this.#identity)
    this.#dirty.clear()
    this.#identityChanged = false
    return rows
  }

  /** Sets the stored identities and verifications. */
  setContacts(contacts: Contact[]): void {
    if (this.watcher.setContacts(contacts))
      for (const group of this.#groups.values()) this.watcher.onTree(group.row)
  }

  /** Returns the users whose devices need approval in a conversation. */
  checkedUsers(id: ConversationId): string[] {
    const group = this.#groups.get(id)
    return group ? this.watcher.trust.checkedUsers(group.row) : []
  }

  /** Schedules the removal of the unapproved leaves of `user` that are not among `published`. */
  removeSignedOut(user: string, published: PublishedDevice[]): void {
    for (const id of this.watcher.withSignedOutLeaves(user, published)) {
      this.#groupForUpdate(id).forgetPublished(user)
      this.#workFor(id).needsRekey = true
    }
  }

  #groupForUpdate(id: ConversationId): MlsGroupState {
    const known = this.#groups.get(id) ?? new MlsGroupState(id, this.me, this.mls)
    this.#groups.set(id, known)
    this.#dirty.add(id)
    return known
  }

  #workFor(id: ConversationId): PendingKeyWork {
    const known = this.#pendingWork.get(id) ?? new PendingKeyWork()
    this.#pendingWork.set(id, known)
    known.isDormant = false
    return known
  }

  /** A stranger's group may be costly to join and refuse every attempt, as after blocking its author. */
  #onHandshakeFailed(group: MlsGroupState, now: number): void {
    const work = this.#workFor(group.id)
    work.giveUp(now)
    work.isDormant = group.membership === 'outside'
  }

  /** Returns the device's key package, generating one if it is missing, out of date or used. */
  async #currentPackage(now: number, used = false): Promise<OwnKeyPackage> {
    const newest = this.#identity?.packages.at(-1)
    const identityKey = this.crossSigning?.identity?.publicKey
    const crossSigning =
      this.crossSigning && JSON.stringify({ ...this.crossSigning, identity: identityKey })
    // Nobody can have used an unpublished package. Replacing it would drop the one that a backlog of Welcomes is for.
    const isSpent =
      (used && this.#identity?.published) || crossSigning !== this.#identity?.crossSigning
    if (newest && !isSpent && now < newest.madeAt + PACKAGE_RENEWAL_MS) return newest
    const mls = await this.mls()
    const signer = this.#identity?.signer ?? (await mls.newSigner())
    const extension =
      this.crossSigning &&
      (await encodeCrossSigning({ ...this.me, key: signer.publicKey }, this.crossSigning))
    const made = await mls.newPackage(this.me, signer, now, extension)
    const packages = [...(this.#identity?.packages ?? []), made].slice(-PACKAGES_RETAINED)
    this.#identity = {
      ...this.#identity,
      id: '',
      signer,
      packages,
      published: false,
      crossSigning,
      identityKey,
    }
    this.#identityChanged = true
    return made
  }

  /** Requests encryption for a conversation: no more plaintext is sent. */
  async requestEncryption(id: ConversationId, peer: Peer): Promise<void> {
    const known = this.#groups.get(id)
    if (known?.wanted) return
    const group = this.#groupForUpdate(id)
    group.wanted = true
    await group.setPeer(peer)
    this.#workFor(id).retryNow()
  }

  /**
   * Starts joining the conversations that the cluster lists as encrypted, so that this device can
   * read their next message.
   */
  async joinListed(all: { id: ConversationId; peer: Peer }[], now: number): Promise<void> {
    for (const { id, peer } of all) {
      const membership = this.#groups.get(id)?.membership ?? 'unknown'
      if (membership !== 'unknown' && membership !== 'open') continue
      const group = this.#groupForUpdate(id)
      await group.setPeer(peer)
      group.setEncrypted(true)
      this.#workFor(id).waitForWelcome(now)
    }
  }

  /** Retries key work that was given up. */
  retryNow(id: ConversationId): void {
    this.#workFor(id).retryNow()
  }

  /** Returns the pending handshakes, followed by the messages that can be sent now. */
  async sendable(messages: OutgoingMessage[]): Promise<OutgoingMessage[]> {
    const now: OutgoingMessage[] = [...this.#groups.values()].flatMap(
      (group) => group.pendingHandshake ?? [],
    )
    this.#ciphertexts.clear()
    for (const message of messages) {
      const { conversation } = message
      if (message.sealed) this.#ciphertexts.set(message.id, conversation)
      if (message.relation) await this.requestEncryption(conversation, message.peer)
      const known = this.#groups.get(conversation)
      if (!known?.peer) await this.#groupForUpdate(conversation).setPeer(message.peer)
      if (message.failed || this.canSend(conversation)) now.push(message)
      else this.#workFor(conversation)
    }
    return now
  }

  /** Whether a message can be sent now, encrypted or not. */
  canSend(id: ConversationId): boolean {
    const group = this.#groups.get(id)
    if (group?.membership === 'open') return !group.wanted && !group.row.note.knownKeys
    const work = this.#pendingWork.get(id)
    // Newly added members must be able to read the next message.
    const isAddingMembers = work !== undefined && work.usersToAdd.size > 0 && !work.givenUp
    return (
      group?.membership === 'inside' &&
      !isAddingMembers &&
      group.nonMemberLeaves().length === 0 &&
      this.watcher.trust.pausedBy(group.row).length === 0
    )
  }

  /** Returns the conversations where encryption was requested but is given up for now. */
  stalledConversations(): ConversationId[] {
    const isAlone = ([id, group]: [ConversationId, MlsGroupState]) =>
      group.wanted && group.membership !== 'inside' && this.#pendingWork.get(id)?.givenUp
    return [...this.#groups].filter(isAlone).map(([id]) => id)
  }

  /** Whether the cluster has yet to say if the conversation is encrypted. */
  isUndecided(id: ConversationId): boolean {
    const membership = this.#groups.get(id)?.membership ?? 'unknown'
    return membership === 'unknown' && !this.#pendingWork.get(id)?.givenUp
  }

  hasKeys(id: ConversationId): boolean {
    return this.#groups.get(id)?.membership === 'inside'
  }

  /** Whether a file must be encrypted. Undefined while the conversation has no keys and allows no plaintext. */
  encryptsFiles(id: ConversationId): boolean | undefined {
    return this.hasKeys(id) ? true : this.canSend(id) ? false : undefined
  }

  /** Encrypts a message; returns undefined if the conversation has no keys. Requires `canSend`. */
  async encrypt(message: OutgoingMessage): Promise<EncryptedPayload | undefined> {
    if (!this.hasKeys(message.conversation)) return undefined
    this.#ciphertexts.set(message.id, message.conversation)
    return this.#groupForUpdate(message.conversation).encrypt(message)
  }

  /** Processes messages that were delivered in order. */
  async decryptIncoming(messages: Message[], now: number): Promise<Message[]> {
    const decrypted: Message[] = []
    for (const message of messages) decrypted.push(await this.#decryptMessage(message, now))
    return decrypted
  }

  async #decryptMessage(incoming: Message, now: number): Promise<Message> {
    const { sealed, ...message } = incoming
    const id = message.conversation
    if (!sealed) return this.#hideUnexpectedPlaintext(message)
    const group = this.#groupForUpdate(id)
    await group.setPeer(
      message.peer.kind === 'direct' && message.sender !== this.me.user
        ? { kind: 'direct', name: message.sender }
        : message.peer,
    )
    const isOwn = message.sender === this.me.user && message.device === this.me.device
    // Redelivered messages and this device's own are already stored as plaintext.
    if (!group.markProcessed(message.seq) || (isOwn && !sealed.handshake))
      return this.#withoutContent(incoming)
    if (!sealed.handshake) {
      const { signer, ...opened } = await group.decrypt(
        message,
        sealed.epoch,
        sealed.message ?? new Uint8Array(),
      )
      if (signer) this.watcher.onMessage(group.row, signer)
      if (group.membership !== 'inside') this.#workFor(id)
      return { ...withoutContent(incoming), ...opened }
    }
    const result = await group.processHandshake(
      message,
      sealed.epoch,
      sealed.handshake,
      this.#identity?.packages ?? [],
    )
    const newDevices = group.takeNewDevices()
    this.watcher.onHandshake(group.row)
    if (result === 'welcomed') await this.#currentPackage(now, true)
    if (group.membership !== 'inside') this.#workFor(id).waitForWelcome(now)
    if (result === 'invalid') return { ...withoutContent(incoming), encryption: 'invalid' }
    return withNewDevices(this.#withoutContent(incoming), newDevices)
  }

  /** Also lists the devices that this device's own handshake added, in case its response was lost. */
  #withoutContent(message: Message): Message {
    const accepted = this.#groups.get(message.conversation)?.acceptedHandshake
    const isOwn =
      message.sealed?.handshake &&
      accepted?.id === message.messageId &&
      message.sender === this.me.user
    return withNewDevices(withoutContent(message), isOwn ? accepted.newDevices : [])
  }

  /**
   * Strips ciphertext from a history page, which is out of order. Whatever is readable is already
   * stored.
   */
  sanitizeHistory(messages: Message[]): Message[] {
    return messages.map((message) =>
      message.sealed ? this.#withoutContent(message) : this.#hideUnexpectedPlaintext(message),
    )
  }

  #hideUnexpectedPlaintext(message: Message): Message {
    return hideUnexpectedPlaintext(message, this.#groups.get(message.conversation)?.row)
  }

  /** Applies membership changes, and strips the text from edits of encrypted messages. */
  processChanges(changes: Change[]): Change[] {
    return changes.map((change) => {
      const { what, conversation, number } = change
      const group = this.#groups.get(conversation)
      if (!group) return change
      if (what.kind === 'edited' && isEncryptedAt(group.row.note, what.seq))
        return { ...change, what: { kind: 'edited', seq: what.seq } }
      if (what.kind === 'added' || what.kind === 'removed') {
        const users = what.kind === 'added' ? what.members : [what.member]
        this.#groupForUpdate(conversation).applyMembershipChange(
          users,
          what.kind === 'added',
          number,
        )
        if (what.kind === 'added' && change.by === this.me.user && group.membership === 'inside') {
          for (const user of users) this.#workFor(conversation).usersToAdd.add(user)
        } else if (group.membership === 'inside') {
          this.#workFor(conversation)
        }
      }
      return change
    })
  }

  #groupOfHandshake(id: string): MlsGroupState | undefined {
    return [...this.#groups.values()].find((group) => group.pendingHandshake?.id === id)
  }

  /** Handles a stored message. If it was a pending handshake, returns it as a message. */
  onStored(id: string, seq: number, at: number): Message | undefined {
    const conversation = this.#ciphertexts.get(id)
    const row = conversation && this.#groups.get(conversation)?.row
    if (row && !isEncryptedAt(row.note, seq)) this.#groupForUpdate(row.id).recordEncryptedSeq(seq)
    const pending = this.#groupOfHandshake(id)
    if (pending) {
      pending.onHandshakeAccepted(seq)
      this.#workFor(pending.id).complete()
    }
    const group = [...this.#groups.values()].find(
      ({ acceptedHandshake }) => acceptedHandshake?.id === id,
    )
    if (!group?.peer || !group.acceptedHandshake) return undefined
    this.#groupForUpdate(group.id).recordEncryptedSeq(seq)
    const { epoch, newDevices } = group.acceptedHandshake
    return withNewDevices(
      {
        conversation: group.id,
        seq,
        sender: this.me.user,
        device: this.me.device,
        peer: group.peer,
        messageId: id,
        at,
        text: '',
        uris: [],
        replyTo: 0,
        edits: 0,
        deleted: false,
        reactions: [],
        encryption: epoch === 0 ? 'beginning' : 'keys',
        chain: '',
      },
      newDevices,
    )
  }

  /** Handles a message that was refused permanently or because of its keys. */
  onRefused(
    id: string,
    conversation: ConversationId | undefined,
    { code, expected }: Problem,
    now: number,
  ): void {
    const step = this.#groupOfHandshake(id)
    if (step) {
      const group = this.#groupForUpdate(step.id)
      group.discardHandshake()
      const work = this.#workFor(step.id)
      if (code === 'stale_members') group.advanceLastChange(expected)
      else if (code === 'stale_epoch') {
        // The winning handshake may have done the same work.
        group.setEncrypted(true)
        work.needsRekey = false
        work.waitForWelcome(now)
      } else this.#onHandshakeFailed(group, now)
    } else if (conversation) {
      if (code === 'rekey_due') this.#workFor(conversation).needsRekey = true
      if (code === 'encrypted_only') this.#groupForUpdate(conversation).setEncrypted(true)
      this.#workFor(conversation)
    }
  }

  /** Returns the next key request that is due, if any. `isBehind`: the conversation has unprocessed messages, which may bring its keys. */
  async nextRequest(
    now: number,
    isBehind = (_: ConversationId) => false,
  ): Promise<KeyRequest | undefined> {
    if (this.isReady && this.#publishing.isDue(now)) {
      const { bytes } = await this.#currentPackage(now)
      if (!this.#identity?.published) {
        this.#publishing.inFlight = true
        return { kind: 'publish', package: bytes }
      }
    }
    for (const [id, work] of this.#pendingWork) {
      const group = this.#groups.get(id)
      // Publish first: other members remove a device that joins unpublished.
      const isEarly =
        group?.membership === 'outside'
          ? !this.#identity?.published
          : group?.membership === 'open' && !this.isReady
      if (!work.isDue(now) || group?.hasPendingHandshake || isEarly || isBehind(id)) continue
      const request = this.#neededRequest(id, work)
      if (request) {
        work.inFlight = true
        work.changeAtRequest = group?.lastChange ?? 0
        return request
      }
      this.#pendingWork.delete(id) // Recreated on demand.
    }
    return undefined
  }

  /** Returns when the next request may become due. */
  wakeAt(now: number): number {
    const waiting = [...this.#pendingWork.values(), this.#publishing].filter(
      (work) => !work.inFlight && work.notBefore > now,
    )
    return Math.min(Infinity, ...waiting.map((work) => work.notBefore))
  }

  #neededRequest(id: ConversationId, work: PendingKeyWork): KeyRequest | undefined {
    const group = this.#groups.get(id)
    if (!group) return undefined
    const { membership, peer } = group
    if (membership === 'outside' && group.needsReset && peer) return { kind: 'roster', id, peer }
    if (membership === 'unknown' || membership === 'outside') return { kind: 'groupInfo', id }
    if (!peer) return undefined
    if (membership === 'open') return group.wanted ? { kind: 'roster', id, peer } : undefined
    if (!work.needsRekey && work.usersToAdd.size === 0 && group.nonMemberLeaves().length === 0)
      return undefined
    return {
      kind: 'roster',
      id,
      peer,
      ...(group.isSmall
        ? {}
        : { of: [...new Set([...work.usersToAdd, ...group.unverifiedUsers()])] }),
    }
  }

  /** Computes the external commit that `onResponse` will need, which takes seconds in the largest tree. Other calls need not wait for it. */
  async precompute(request: KeyRequest, response: KeyResponse): Promise<void> {
    if (request.kind !== 'groupInfo' || response.kind !== 'encrypted' || !this.isReady) return
    const group = this.#groups.get(request.id)
    const own = this.#identity?.packages.at(-1)
    if (own && group?.membership === 'outside') await group.computeJoin(own, response.groupInfo)
  }

  /** Handles the response to a key request, or its failure. */
  async onResponse(request: KeyRequest, response: KeyResponse, now: number): Promise<void> {
    if (request.kind === 'publish') {
      if (response.kind === 'unavailable') return this.#publishing.recordFailure(now)
      this.#publishing.recordSuccess()
      if (this.#identity?.packages.at(-1)?.bytes === request.package)
        this.#onPublished(this.#identity)
      return
    }
    const work = this.#workFor(request.id)
    const group = this.#groupForUpdate(request.id)
    // The response may not reflect membership changes since the request.
    if (
      response.kind === 'unavailable' ||
      group.lastChange !== work.changeAtRequest ||
      isRosterIncomplete(request, response, group)
    )
      return work.recordFailure(now)
    work.recordSuccess()
    try {
      await this.#handleResponse(request, response, work, now)
    } catch (error) {
      // The response is unusable; it may work after the next handshake.
      console.warn('synod: cannot process a key response', error)
      if (this.isReady) this.#onHandshakeFailed(group, now)
      else work.recordFailure(now)
    }
  }

  #onPublished(stored: StoredIdentity): void {
    const { identityKey, publishedIdentityKey } = stored
    this.#identity = { ...stored, published: true, publishedIdentityKey: identityKey }
    this.#identityChanged = true
    if (!publishedIdentityKey || publishedIdentityKey === identityKey) return
    // A handshake makes contacts read the new identity, and removes the devices that the user has signed out.
    for (const id of this.#groups.keys()) if (this.hasKeys(id)) this.#workFor(id).needsRekey = true
  }

  async #handleResponse(
    request: Exclude<KeyRequest, { kind: 'publish' }>,
    response: KeyResponse,
    work: PendingKeyWork,
    now: number,
  ): Promise<void> {
    const group = this.#groupForUpdate(request.id)
    if (group.hasPendingHandshake) return
    const { membership } = group
    if (
      response.kind === 'refused' ||
      (response.kind === 'notEncrypted' && membership === 'outside')
    ) {
      work.giveUp(now) // A removed member gets no further updates.
    } else if (response.kind === 'notEncrypted') {
      group.setEncrypted(false)
    } else if (response.kind === 'encrypted' && membership === 'outside') {
      if (!group.needsReset)
        await group.join(await this.#currentPackage(now), response.epoch, response.groupInfo)
    } else if (response.kind === 'encrypted') {
      group.setEncrypted(true)
      work.waitForWelcome(now) // A Welcome may be in flight.
    } else if (response.kind === 'roster' && request.kind === 'roster') {
      ensure(
        response.members.length <= ROSTER_MAX.members &&
          response.packages.length <= ROSTER_MAX.packages,
        'have no more devices than a group can',
      )
      const mls = await this.mls()
      // Ignore packages published under another device's name.
      const published = response.packages.flatMap(({ user, device, bytes }) => {
        const item = mls.claimedIdentity(bytes)
        return item?.user === user && item.device === device ? [{ ...item, bytes }] : []
      })
      group.updateRoster(response.members, published, request.of)
      // A device with an unusable package cannot be added; it joins by external commit.
      const read = await Promise.all(published.map(({ bytes }) => mls.verifyPackage(bytes, now)))
      const offers = read.filter((item): item is VerifiedPackage => item !== undefined)
      const isDue =
        work.needsRekey || work.usersToAdd.size > 0 || group.unauthorizedLeaves().length > 0
      if (membership === 'inside' && isDue)
        await group.commit(await this.#currentPackage(now), offers)
      else if (membership === 'outside') await group.reset(await this.#currentPackage(now), offers)
      else if (
        membership === 'open' &&
        group.wanted &&
        !(await group.create(await this.#currentPackage(now), offers))
      )
        work.giveUp(now)
    }
  }
}

/**
 * Whether members' devices joined during a request that did not cover their users. The response
 * then cannot distinguish them from unpublished devices.
 */
function isRosterIncomplete(
  request: KeyRequest,
  response: KeyResponse,
  group: MlsGroupState,
): boolean {
  if (request.kind !== 'roster' || response.kind !== 'roster' || !request.of) return false
  const { of } = request
  return group
    .unverifiedUsers()
    .some((user) => response.members.includes(user) && !of.includes(user))
}

/** Removes the content of a plaintext message that follows the start of encryption, since only a node can have written it. */
export function hideUnexpectedPlaintext(message: Message, group: StoredGroup | undefined): Message {
  const isWrong =
    !message.deleted && !message.encryption && group && isEncryptedAt(group.note, message.seq)
  return isWrong ? { ...withoutContent(message), encryption: 'clear' } : message
}

function withNewDevices(message: Message, newDevices: NewDevice[]): Message {
  return newDevices.length > 0 ? { ...message, newDevices } : message
}

/** Returns an encrypted message without content. Its plaintext may already be stored. */
function withoutContent({ sealed, ...message }: Message): Message {
  return {
    ...message,
    text: '',
    custom: undefined,
    system: undefined,
    uris: [],
    attachments: undefined,
    mentions: undefined,
    replyTo: 0,
    edits: 0,
    reactions: [],
    thread: undefined,
    encryption: !sealed?.handshake ? 'before' : sealed.epoch === 0 ? 'beginning' : 'keys',
    deleted: message.deleted && !sealed?.handshake,
  }
}
