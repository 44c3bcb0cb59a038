// The MLS group of one conversation and this device's membership in it: joining, committing and
// decrypting. The conversation's log orders everything: a handshake is a message that the cluster
// either accepts in its epoch or refuses.
//
// Field names and string values of the stored types are persisted in IndexedDB.

import { deriveConversationId, toHex, type ConversationId, type Peer } from '../ids.js'
import type {
  Handshake,
  Message,
  NewDevice,
  OutgoingMessage,
  EncryptionStatus,
  EncryptedPayload,
} from '../records.js'
import { decodeUtf8 } from '../utf8.js'
import { decodeBody, encodeBody } from '../wire.js'
import { epochOf } from './epoch.js'
import { parseIdentity, type DeviceKey, type DeviceIdentity } from './identity.js'
import { checkHandshake, ensure, isOversized, LEAVES_MAX, MlsLimitError } from './limits.js'
import type { CommitBundle, Group, VerifiedPackage, OwnKeyPackage, Signer } from './mls.js'

export type Mls = typeof import('./mls.js')

/**
 * `unknown`: not yet known whether the conversation is encrypted, so no plaintext may be sent.
 * `open`: not encrypted. `outside`: encrypted, and this device lacks the current keys. `inside`:
 * this device has them.
 */
export type MembershipState = 'unknown' | 'open' | 'outside' | 'inside'

/** A handshake of this device that awaits a response. Kind `found` creates a group. */
interface PendingHandshake {
  kind: 'found' | 'join' | 'change'
  epoch: number
  id: string
  handshake: Handshake
}

/**
 * A group that an invalid handshake or a reset ended. The cluster still accepts messages of its
 * last epochs, so it is retained to decrypt those from epoch `since` on.
 */
interface RetiredGroup {
  since: number
  group: Group
}

/**
 * What a handshake did: `welcomed` used up this device's newest key package, `invalid` broke the group.
 */
export type HandshakeResult = 'applied' | 'welcomed' | 'invalid'

/** The persisted field name of the membership state. */
export const MEMBERSHIP = 'standing'

interface GroupMetadata {
  [MEMBERSHIP]: MembershipState
  /** The first epoch whose messages this device can read. */
  since: number
  /** The members as last reported by the cluster. `change` is the last known membership change. */
  members: string[]
  change: number
  /** Published devices with their signature keys, by user. */
  published: ReadonlyMap<string, string[]>
  /** Sequence number of the earliest handshake or encrypted message seen, or 0. Plaintext after it is rejected. */
  sealedFrom: number
  /**
   * Encrypted messages up to here are processed: their plaintext is stored and their keys deleted.
   */
  heard: number
  /** The latest epoch, if its group is invalid: this device must reset the group, not join it. */
  resetIn?: number
  retired: RetiredGroup[]
  peer?: Peer
  step?: PendingHandshake
  /** The signature keys of the last tree that this device knew. They outlast its membership. */
  knownKeys?: string[]
  /** This device's last accepted handshake. A later message can reveal the acceptance before the response does. */
  accepted?: { id: string; epoch: number; newDevices: NewDevice[] }
}

/** A conversation's stored keys. `next` is the state once the pending handshake is accepted. */
export interface StoredGroup {
  id: ConversationId
  note: GroupMetadata
  group?: Group
  next?: Group
}
/** The device's signature key and key packages, newest last. */
export interface StoredIdentity {
  id: ''
  signer: Signer
  packages: OwnKeyPackage[]
  published: boolean
  /** Identifies the cross-signing extension of the newest package. */
  crossSigning?: string | undefined
  /** The user's identity key in the newest package, and in the last one that was published. */
  identityKey?: string | undefined
  publishedIdentityKey?: string | undefined
}

const INITIAL_METADATA: GroupMetadata = {
  [MEMBERSHIP]: 'unknown',
  since: 0,
  members: [],
  change: 0,
  published: new Map(),
  sealedFrom: 0,
  heard: 0,
  retired: [],
}
/** Up to this size, every commit checks the devices of all members, at one request per member. */
const SMALL_GROUP_MEMBERS_MAX = 32
const PAST_EPOCHS = 3

interface ExternalJoin {
  next: Group
  commit: CommitBundle
}
interface Leaf {
  at: number
  owner: DeviceKey | undefined
  key: string
}

const keyOf = ({ device, key }: DeviceKey): string => `${device}/${toHex(key)}`

function leavesOf(group: Group | undefined): Leaf[] {
  return (group?.ratchetTree ?? []).flatMap((node, at) => {
    if (node?.nodeType !== 'leaf') return []
    const { credential, signaturePublicKey: key } = node.leaf
    const member =
      credential.credentialType === 'basic' ? parseIdentity(credential.identity) : undefined
    return [{ at: at / 2, owner: member && { ...member, key }, key: toHex(key) }]
  })
}

/** Returns the devices in a group; none unless this device is one of them. */
export function devicesOf(row: StoredGroup | undefined): DeviceKey[] {
  return row?.note[MEMBERSHIP] === 'inside'
    ? leavesOf(row.group).flatMap(({ owner }) => owner ?? [])
    : []
}

/**
 * Discards the keys of a rewritten history or an ended session. Any node can claim either, so what announces new devices
 * and exposes inserted plaintext stays.
 */
export function withoutHistory({ id, note: { knownKeys, sealedFrom } }: StoredGroup): StoredGroup {
  return { id, note: { ...INITIAL_METADATA, sealedFrom, ...(knownKeys && { knownKeys }) } }
}

/** Whether a message at `seq` must be encrypted. */
export function isEncryptedAt({ sealedFrom }: GroupMetadata, seq: number): boolean {
  return sealedFrom > 0 && seq > sealedFrom
}

export class MlsGroupState {
  #metadata: GroupMetadata
  #group: Group | undefined
  #next: Group | undefined
  /** The results of `computeJoin`, by GroupInfo. A join makes new keys, so it outlasts the key package. */
  readonly #joins = new WeakMap<Uint8Array, ExternalJoin | undefined>()
  /** The application requested encryption: no more plaintext is sent. */
  wanted = false

  constructor(
    readonly id: ConversationId,
    private readonly me: DeviceIdentity,
    private readonly mls: () => Promise<Mls>,
    row?: StoredGroup,
  ) {
    // An earlier release may have stored fewer fields.
    this.#metadata = { ...INITIAL_METADATA, ...row?.note }
    this.#group = row?.group
    this.#next = row?.next
    this.#discardOversized()
  }

  /** Version 0.1 stored trees and handshakes of any size. */
  #discardOversized(): void {
    const isTooWide = (group: Group | undefined) =>
      group !== undefined && group.ratchetTree.length >= 2 * LEAVES_MAX
    const { step, retired } = this.#metadata
    if (
      step &&
      (isOversized(step.handshake) || !Number.isSafeInteger(step.epoch) || isTooWide(this.#next))
    )
      this.discardHandshake()
    if (isTooWide(this.#group)) this.#leave()
    this.#update({ retired: retired.filter(({ group }) => !isTooWide(group)) })
  }

  get row(): StoredGroup {
    return {
      id: this.id,
      note: this.#metadata,
      ...(this.#group ? { group: this.#group } : {}),
      ...(this.#next ? { next: this.#next } : {}),
    }
  }
  get membership(): MembershipState {
    return this.#metadata[MEMBERSHIP]
  }
  get peer(): Peer | undefined {
    return this.#metadata.peer
  }
  get hasPendingHandshake(): boolean {
    return this.#metadata.step !== undefined
  }
  get isSmall(): boolean {
    return this.#metadata.members.length <= SMALL_GROUP_MEMBERS_MAX
  }
  get epoch(): number {
    return this.#group ? epochOf(this.id, this.#group) : 0
  }
  get acceptedHandshake(): GroupMetadata['accepted'] {
    return this.#metadata.accepted
  }
  get needsReset(): boolean {
    return this.#metadata.resetIn !== undefined
  }

  #update(note: Partial<GroupMetadata>): void {
    this.#metadata = { ...this.#metadata, ...note }
  }

  /** Marks an encrypted message as processed. Returns whether it was new. */
  markProcessed(seq: number): boolean {
    this.recordEncryptedSeq(seq)
    const isNew = seq > this.#metadata.heard
    if (isNew) this.#update({ heard: seq })
    return isNew
  }

  /** Records whether the cluster reports the conversation as encrypted. */
  setEncrypted(encrypted: boolean): void {
    const { membership } = this
    if (membership === 'unknown' && !encrypted) this.#update({ [MEMBERSHIP]: 'open' })
    if (encrypted && (membership === 'unknown' || membership === 'open'))
      this.#update({ [MEMBERSHIP]: 'outside' })
  }

  /**
   * Sets the peer, provided that the conversation id derives from it. A direct conversation's
   * members thus need no trust in the server.
   */
  async setPeer(peer: Peer): Promise<void> {
    if (this.#metadata.peer || (await deriveConversationId(this.me.user, peer)) !== this.id) return
    this.#update({
      peer,
      members: peer.kind === 'direct' ? [...new Set([this.me.user, peer.name])] : [],
    })
  }

  /** Records the members, and the published devices of the users in `of`. */
  updateRoster(members: string[], devices: DeviceKey[], of = members): void {
    const published = new Map(
      [...this.#metadata.published].filter(
        ([user]) => members.includes(user) && !of.includes(user),
      ),
    )
    for (const item of devices)
      published.set(item.user, [...(published.get(item.user) ?? []), keyOf(item)])
    this.#update({ members, published })
  }
  /** Makes the next commit check the devices of `user` again, even in a large group. */
  forgetPublished(user: string): void {
    this.updateRoster(this.#metadata.members, [], [user])
  }
  get lastChange(): number {
    return this.#metadata.change
  }
  advanceLastChange(change: number): void {
    this.#update({ change: Math.max(this.#metadata.change, change) })
  }

  applyMembershipChange(users: string[], areMembers: boolean, change: number): void {
    const { members } = this.#metadata
    // The members of a direct conversation follow from its id.
    if (change <= this.#metadata.change || this.peer?.kind === 'direct') return
    const others = members.filter((member) => !users.includes(member))
    // An empty list means that the roster is still unknown.
    this.#update({
      change,
      members: areMembers && members.length > 0 ? [...others, ...users] : others,
    })
  }

  #isMember(user: string): boolean {
    const { peer, members } = this.#metadata
    return (
      user === this.me.user ||
      (peer?.kind === 'direct' ? user === peer.name : members.includes(user))
    )
  }

  #leaves(): Leaf[] {
    return leavesOf(this.#group)
  }

  /** Returns the leaves that belong to no known member. */
  nonMemberLeaves(): number[] {
    return this.#leaves()
      .filter(({ owner }) => !owner || !this.#isMember(owner.user))
      .map(({ at }) => at)
  }

  /**
   * Returns the leaves that their users are not known to have published. The member who adds a leaf
   * can put any name on it.
   */
  #unpublished(): Leaf[] {
    const own = this.#group?.privatePath.leafIndex
    return this.#leaves().filter(
      ({ at, owner }) =>
        at !== own && !(owner && this.#metadata.published.get(owner.user)?.includes(keyOf(owner))),
    )
  }

  /** Returns the users named in unpublished leaves. */
  unverifiedUsers(): string[] {
    return this.#unpublished().flatMap(({ owner }) => owner?.user ?? [])
  }

  /**
   * Returns the leaves that no member published. Valid only after fetching the packages of
   * `unverifiedUsers()`.
   */
  unauthorizedLeaves(): number[] {
    return [
      ...new Set([...this.nonMemberLeaves(), ...this.#unpublished().map(({ at }) => at)]),
    ].sort((a, b) => a - b)
  }

  /** Returns the other devices that joined since the last call. The first tree that this device sees has none. */
  takeNewDevices(): NewDevice[] {
    if (!this.#group) return []
    const leaves = this.#leaves()
    const known = new Set(this.#metadata.knownKeys ?? leaves.map(({ key }) => key))
    this.#update({ knownKeys: leaves.map(({ key }) => key) })
    const own = this.#group.privatePath.leafIndex
    return leaves.flatMap(({ at, owner, key }) =>
      owner && at !== own && !known.has(key) ? { user: owner.user, device: owner.device } : [],
    )
  }

  /** The pending handshake as an outgoing message. */
  get pendingHandshake(): OutgoingMessage | undefined {
    const { step, peer } = this.#metadata
    if (!step || !peer) return undefined
    const sealed: EncryptedPayload = { epoch: step.epoch, handshake: step.handshake }
    return {
      id: step.id,
      conversation: this.id,
      peer,
      order: 0,
      place: 0,
      text: '',
      replyTo: 0,
      files: [],
      at: 0,
      tried: true,
      sealed,
    }
  }

  /**
   * Proposes the first group, with these devices and this one. Returns false if no other member
   * could decrypt.
   */
  async create(own: OwnKeyPackage, offers: VerifiedPackage[]): Promise<boolean> {
    const others = this.#packagesToAdd(own, offers)
    const isAlone = others.every((item) => item.user === this.me.user)
    if (isAlone && this.#metadata.members.some((user) => user !== this.me.user)) return false
    await this.#createGroup(own, 0, others)
    return true
  }

  /** Proposes a new group for these devices and this one, if a reset is needed. */
  async reset(own: OwnKeyPackage, offers: VerifiedPackage[]): Promise<void> {
    const { resetIn } = this.#metadata
    if (resetIn === undefined) return
    this.#update({ resetIn: undefined })
    await this.#createGroup(own, resetIn, this.#packagesToAdd(own, offers))
  }

  async #createGroup(own: OwnKeyPackage, epoch: number, others: VerifiedPackage[]): Promise<void> {
    const mls = await this.mls()
    const { next, commit } = await mls.prepareCommit(
      await mls.create(this.id, own, epoch),
      [],
      others,
    )
    this.#group = undefined
    // There are no existing members to process the commit; the others join by Welcome.
    await this.#queueHandshake('found', epoch, next, { ...commit, commit: new Uint8Array() })
  }

  /** Selects the packages of members' devices that are not in the group yet. */
  #packagesToAdd(own: OwnKeyPackage, offers: VerifiedPackage[]): VerifiedPackage[] {
    const have = new Set([
      ...this.#leaves().map(({ key }) => key),
      toHex(own.open.leafNode.signaturePublicKey),
    ])
    return offers.filter((item) => {
      const key = toHex(item.key)
      if (have.has(key) || !this.#isMember(item.user)) return false
      have.add(key)
      return true
    })
  }

  /** The slow part of `join`. It changes no stored state, so it can run ahead, beside other calls. */
  async computeJoin(own: OwnKeyPackage, groupInfo: Uint8Array): Promise<ExternalJoin | undefined> {
    if (this.#joins.has(groupInfo)) return this.#joins.get(groupInfo)
    const joined = await (
      await this.mls()
    )
      .joinByExternalCommit(this.id, groupInfo, own)
      .catch(() => undefined)
    this.#joins.set(groupInfo, joined)
    return joined
  }

  /**
   * Prepares an external commit from the cluster's GroupInfo of `epoch`. If that is unusable, a
   * reset is needed instead.
   */
  async join(own: OwnKeyPackage, epoch: number, groupInfo: Uint8Array): Promise<void> {
    const joined = await this.computeJoin(own, groupInfo)
    this.#joins.delete(groupInfo)
    if (!joined || isOversized(joined.commit) || epochOf(this.id, joined.next) !== epoch + 1)
      return this.#update({ resetIn: epoch })
    this.#group = undefined
    // The leaves are unverified. Clearing the roster forces a fetch right after the join.
    if (this.#metadata.peer?.kind === 'group') this.#update({ members: [] })
    await this.#queueHandshake('join', epoch, joined.next, joined.commit)
  }

  /** Prepares a commit that removes unauthorized leaves and adds these devices. If the tree allows no commit, a reset is needed instead. */
  async commit(own: OwnKeyPackage, offers: VerifiedPackage[]): Promise<void> {
    if (!this.#group) return
    const mls = await this.mls()
    try {
      const { next, commit } = await mls.prepareCommit(
        this.#group,
        this.unauthorizedLeaves(),
        this.#packagesToAdd(own, offers),
      )
      await this.#queueHandshake('change', this.epoch, next, commit)
    } catch (error) {
      if (error instanceof MlsLimitError) throw error
      // Only a device that encrypts to a key in the tree finds out that it is unusable.
      this.#update({ resetIn: this.epoch })
      this.#retire()
    }
  }

  async #queueHandshake(
    kind: PendingHandshake['kind'],
    epoch: number,
    next: Group,
    commit: CommitBundle,
  ): Promise<void> {
    // A stored handshake that no frame can carry would end every connection.
    checkHandshake(commit)
    ensure(
      [epoch, this.lastChange].every((number) => Number.isSafeInteger(number) && number >= 0),
      'have an epoch and a change number below 2^53',
    )
    // The GroupInfo is signed per attempt, so its hash is a unique message id.
    const digest = await crypto.subtle.digest('SHA-256', commit.groupInfo.slice())
    const id = toHex(new Uint8Array(digest, 0, 16))
    this.#next = next
    this.#update({
      step: { kind, epoch, id, handshake: { ...commit, change: this.#metadata.change } },
    })
  }

  /** Applies the pending handshake, which the cluster accepted at `seq` (0 if unknown). */
  onHandshakeAccepted(seq = 0): void {
    this.recordEncryptedSeq(seq)
    const { step } = this.#metadata
    if (!step) return
    this.#group = this.#next
    this.#next = undefined
    this.#update({
      accepted: { id: step.id, epoch: step.epoch, newDevices: this.takeNewDevices() },
    })
    const isNew = this.membership !== 'inside'
    this.#update({
      step: undefined,
      resetIn: undefined,
      ...(isNew ? { [MEMBERSHIP]: 'inside', since: this.epoch } : {}),
    })
    this.#dropRetired(this.epoch)
  }

  /** Discards the pending handshake and its prepared state. */
  discardHandshake(): void {
    this.#next = undefined
    this.#update({ step: undefined })
  }

  #leave(): void {
    this.#group = undefined
    this.#update({ [MEMBERSHIP]: 'outside' })
  }

  /** Leaves the current group, and retains it for messages that are still in flight. */
  #retire(): void {
    const { retired, since } = this.#metadata
    // The count matters only if a node repeats epochs.
    if (this.#group)
      this.#update({ retired: [...retired.slice(-PAST_EPOCHS), { since, group: this.#group }] })
    this.#leave()
  }

  /** Deletes the retired groups whose messages the cluster no longer accepts in `epoch`. */
  #dropRetired(epoch: number): void {
    this.#update({
      retired: this.#metadata.retired.filter(
        ({ group }) => epochOf(this.id, group) + PAST_EPOCHS >= epoch,
      ),
    })
  }

  recordEncryptedSeq(seq: number): void {
    const { sealedFrom } = this.#metadata
    if (seq > 0 && (sealedFrom === 0 || seq < sealedFrom)) this.#update({ sealedFrom: seq })
  }

  /** Infers the outcome of the pending handshake from the epoch of the next log entry. */
  #resolvePendingHandshake(epoch: number, isHandshake: boolean): void {
    const { step } = this.#metadata
    if (!step) return
    // Only this device's handshake can have advanced the epoch: any other would have come first.
    if (epoch > step.epoch) this.onHandshakeAccepted()
    else if (isHandshake && epoch === step.epoch) this.discardHandshake()
  }

  /** Processes the next handshake in the log. After an invalid one the group needs a reset. */
  async processHandshake(
    message: Message,
    epoch: number,
    handshake: Handshake,
    packages: OwnKeyPackage[],
  ): Promise<HandshakeResult> {
    this.recordEncryptedSeq(message.seq)
    if (this.#metadata.step?.id === message.messageId && message.device === this.me.device) {
      this.onHandshakeAccepted(message.seq)
      return 'applied'
    }
    this.#resolvePendingHandshake(epoch, true)
    this.#dropRetired(epoch + 1)
    const mls = await this.mls()
    const result = await this.#apply(mls, epoch, handshake, packages).catch(
      () => 'invalid' as const,
    )
    if (result === 'invalid') this.#retire()
    this.#update({ resetIn: result === 'invalid' ? epoch + 1 : undefined })
    return result
  }

  /** Throws if the handshake is invalid. */
  async #apply(
    mls: Mls,
    epoch: number,
    { commit, welcome, groupInfo }: Handshake,
    packages: OwnKeyPackage[],
  ): Promise<HandshakeResult> {
    if (this.membership === 'inside' && this.#group) {
      if (epoch < this.epoch) return 'applied'
      if (epoch > this.epoch || commit.length === 0) {
        this.#retire() // This device missed a handshake, or this one is a reset.
      } else {
        this.#group = await mls.processCommit(this.#group, commit)
        if (this.#group) return mls.verifyInfo(this.#group, groupInfo).then(() => 'applied')
      }
    }
    this.#leave()
    // With a pending handshake of its own, the device is about to join at a later epoch.
    const joined = this.hasPendingHandshake
      ? undefined
      : await mls.join(this.id, welcome, packages).catch(() => undefined)
    if (
      joined &&
      epochOf(this.id, joined) === epoch + 1 &&
      (await mls.verifyInfo(joined, groupInfo).then(
        () => true,
        () => false,
      ))
    ) {
      this.#group = joined
      this.#update({ [MEMBERSHIP]: 'inside', since: epoch + 1 })
      // Renewing after every Welcome would let a few of them evict a package that others still use.
      const leaf = joined.ratchetTree[2 * joined.privatePath.leafIndex]
      const isNewest =
        leaf?.nodeType === 'leaf' &&
        toHex(leaf.leaf.hpkePublicKey) === toHex(packages.at(-1)!.open.leafNode.hpkePublicKey)
      return isNewest ? 'welcomed' : 'applied'
    }
    if (packages.length > 0) await mls.verifyInfoFromOutside(this.id, groupInfo)
    return 'applied'
  }

  /** Encrypts a message. Its id is authenticated, so the cluster cannot swap it for another's. */
  async encrypt(message: OutgoingMessage): Promise<EncryptedPayload> {
    if (this.membership !== 'inside' || !this.#group)
      throw new Error('cannot encrypt: not in the MLS group')
    const { next, bytes } = await (
      await this.mls()
    ).encrypt(this.#group, new TextEncoder().encode(message.id), encodeBody(message))
    const { epoch } = this
    this.#group = next
    return { epoch, message: bytes }
  }

  /** Decrypts a message, or returns why it is unreadable. */
  async decrypt(
    message: Message,
    epoch: number,
    bytes: Uint8Array,
  ): Promise<Partial<Message> & { encryption: EncryptionStatus; signer?: DeviceKey }> {
    this.#resolvePendingHandshake(epoch, false)
    const retired = this.#metadata.retired.find(
      ({ since, group }) => since <= epoch && epoch <= epochOf(this.id, group),
    )
    const group =
      retired?.group ??
      (this.membership === 'inside' && epoch >= this.#metadata.since ? this.#group : undefined)
    if (!group) {
      this.setEncrypted(true)
      return { encryption: 'before' }
    }
    if (!retired && epoch > this.epoch) {
      // Handshakes were skipped, or expired while this device was offline.
      this.#leave()
      return { encryption: 'gone' }
    }
    const mls = await this.mls()
    try {
      const { next, sender, authenticated, content } = await mls.open(group, bytes)
      if (retired)
        this.#update({
          retired: this.#metadata.retired.map((item) =>
            item === retired ? { ...item, group: next } : item,
          ),
        })
      else this.#group = next
      const isFromSender = sender?.user === message.sender && sender.device === message.device
      if (!isFromSender || decodeUtf8(authenticated) !== message.messageId)
        return { encryption: 'forged' }
      // Replies go to the peer, so it must be the one from which the conversation's id derives.
      const { peer } = this
      if (!peer || (peer.kind === 'direct' && !this.#isMember(sender.user)))
        return { encryption: 'forged' }
      return { ...decodeBody(content), peer, body: content, encryption: 'opened', signer: sender }
    } catch {
      return { encryption: epoch + PAST_EPOCHS < this.epoch ? 'gone' : 'forged' }
    }
  }
}
