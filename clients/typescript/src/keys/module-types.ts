// The interface of the encryption module, which is the Rust crate `e2ee` built as WebAssembly. The
// methods are implemented in clients/wasm/src, and the rules behind them in clients/e2ee/src.
//
// `now` is a monotonic time and `unixTime` the wall clock, both in milliseconds. Before a call names a
// conversation, its secrets must be in the module: see `load`.

import type { BackupKeys } from '../backup/queue.js'
import type { Problem } from '../errors.js'
import type { ConversationId, Peer } from '../ids.js'
import type { ImportMethods } from '../migration/formats.js'
import type { EncryptedPayload, Message, NewDevice, Signer } from '../records.js'
import type { IdentityStatus, MemberVerification } from '../types.js'
import type { DeviceListing, KeyRequest, KeyResponse } from './requests.js'

/**
 * A stored secret. `conversation` is empty if the secret belongs to the device as a whole. `name`
 * is in hexadecimal.
 */
export interface Secret {
  conversation: ConversationId
  name: string
  value: Uint8Array
}

/** A change to a stored secret. If `value` is undefined, the secret was deleted. */
export type SecretChange = Omit<Secret, 'value'> & { value: Uint8Array | undefined }

export interface ConversationStatus {
  id: ConversationId
  /**
   * - `requested`: the user has asked for encryption, but it has not begun.
   * - `cancelled`: the user has withdrawn that request.
   * - `outside`: the conversation is encrypted, and this device lacks the keys.
   * - `joined`: the conversation is encrypted, and this device has the keys.
   */
  state: 'requested' | 'cancelled' | 'outside' | 'joined'
  canSend: boolean
  /** The device has stopped trying to get keys for now. */
  hasGivenUp: boolean
  /** Why the cluster refused to turn encryption on. */
  refusal: Pick<Problem, 'code' | 'detail'> | undefined
  members: MemberVerification[]
  pausedBy: string[]
  warnings: NewDevice[]
}

export interface TrustSummary extends Omit<IdentityStatus, 'loading'> {
  /**
   * The verified contacts and this device's own user. Each approved device is written as its id, a
   * slash and its key.
   */
  contacts: { user: string; approved: string[] }[]
  warnings: NewDevice[]
  /** The number of identities that have yet to be uploaded to the key backup. */
  uploads: number
}

export interface BatchResult {
  /**
   * The changes to secrets. The caller must store them before it sends or shows anything, and
   * before its next call to the module.
   */
  changes: SecretChange[]
  /** The statuses of the conversations that may have changed. */
  statuses: ConversationStatus[]
  /** The conversations that are still in the module's memory. */
  loaded: ConversationId[]
  /**
   * Handshakes to send. The module reports each handshake only once, so the caller must keep
   * resending it until the cluster answers.
   */
  handshakes: { conversation: ConversationId; peer?: Peer; id: string; sealed: EncryptedPayload }[]
  requests: (KeyRequest & { number: number })[]
  /** The current trust summary, or undefined if it cannot have changed. */
  trust: TrustSummary | undefined
  /**
   * Whether the cluster has this device's newest key package. Undefined until the cluster has
   * answered.
   */
  isPublished: boolean | undefined
  /**
   * Set while a review is in progress. In a review, the caller passes all encrypted conversations
   * to the module, by calling `review` for each.
   */
  review: { after: ConversationId; commits: boolean } | undefined
  /** When more requests may be due. */
  wakeAt: number | undefined
}

export interface Opened {
  /**
   * The outcome of processing the message. `known` means that this device has sent or processed the
   * message before, so its content is already in the store.
   */
  status: 'opened' | 'known' | 'handshake' | 'invalid' | 'before' | 'gone' | 'forged'
  /** The encoded plaintext. */
  body?: Uint8Array
  signer?: Signer
  /**
   * The names of the secrets that would mark this message as already shown. If the conversation has
   * a stored secret with one of these names, the message is a replay and must not be shown.
   */
  shownNames: string[]
  /** The user or group from which the conversation's id derives. */
  peer?: Peer
  newDevices: NewDevice[]
}

export interface MembersChange {
  conversation: ConversationId
  number: number
  users: string[]
  areMembers: boolean
  /** This user made the change. */
  isOwn: boolean
}

export interface BackupEntry {
  id: string
  data: Uint8Array
}

/** The content of the backup entry `id`. */
export interface BackupMessage {
  id: string
  sender: string
  messageId: string
  body: Uint8Array
  signer?: Signer | undefined
}

export interface RestoredMessage extends BackupMessage {
  /**
   * The name of a secret with an empty value, which the caller must store together with the
   * message. It marks the message as shown, so that its ciphertext is not accepted later as a new
   * message.
   */
  shownName: string
}

/** The methods that do not refer to a conversation. Any tab may ask the leader tab to call them. */
export interface UserCalls {
  observeDevices(devices: DeviceListing): void
  /**
   * Returns the safety number to compare with a contact. Returns undefined if this device is not
   * approved, or if the contact has no identity.
   */
  safetyNumber(contact: DeviceListing): string | undefined
  verify(contact: DeviceListing, safetyNumber: string, unixTime: number): void
  unverify(user: string, unixTime: number): void
  approveDevice(ownDevices: DeviceListing, code: string): void
  resetIdentity(unixTime: number): void
  dismissWarnings(users: string[]): void
  newRecoveryKey(): string
  deriveBackupKeys(recoveryKey: string): BackupKeys
  encryptMessages(keys: BackupKeys, messages: BackupMessage[]): BackupEntry[]
  /** Decrypts message entries of the key backup. The result is undefined for each damaged entry. */
  decryptMessages(keys: BackupKeys, entries: BackupEntry[]): (RestoredMessage | undefined)[]
  identitiesToUpload(keys: BackupKeys): BackupEntry[]
  /**
   * Merges identity entries from the key backup, and records that the backup has them. Returns the
   * ids of the damaged entries.
   */
  mergeIdentities(keys: BackupKeys, entries: BackupEntry[]): string[]
}

export interface DeviceMethods extends UserCalls, ImportMethods {
  /** Returns the conversations that must be loaded before any other call. */
  unfinished(): ConversationId[]
  load(id: ConversationId, secrets: Secret[]): void
  renewPackage(unixTime: number): void
  noteEncrypted(now: number, id: ConversationId, peer: Peer): void
  requireEncryption(id: ConversationId, peer: Peer): void
  cancelEncryption(id: ConversationId): boolean
  historyRewritten(id: ConversationId): void
  /**
   * Tells the module that a conversation has messages waiting to be sent. `isNew` is true if one of
   * them was queued since the last call.
   */
  prepareSend(id: ConversationId, peer: Peer, isNew: boolean): ConversationStatus
  /**
   * Encrypts `content`, which is an encoded `MessageBody`. Returns undefined if nothing may be
   * encrypted now.
   */
  encrypt(id: ConversationId, messageId: string, content: Uint8Array): EncryptedPayload | undefined
  messageRefused(id: ConversationId, code: string): void
  /** Returns the devices that the handshake added. */
  handshakeAccepted(id: ConversationId, messageId: string, seq: number): NewDevice[]
  handshakeRefused(now: number, id: ConversationId, messageId: string, problem: Problem): void
  /** Processes the next encrypted message of a conversation. */
  receive(now: number, message: Message): Opened
  membersChanged(change: MembersChange): void
  onResponse(now: number, number: number, response: KeyResponse): void
  startReview(): void
  /** Passes the next conversation to a review. Passing undefined ends the review. */
  review(next: ConversationId | undefined): void
  /**
   * Ends a batch. The module makes no requests for the conversations in `behind`, because their
   * messages that still wait for decryption may supply the missing keys.
   */
  finishBatch(now: number, requestsMax: number, behind: ConversationId[]): BatchResult
}

/** Calls one of `Methods`, in another thread or tab. */
export type Caller<Methods extends Record<keyof Methods, (...args: never[]) => unknown>> = <
  Name extends keyof Methods,
>(
  method: Name,
  ...args: Parameters<Methods[Name]>
) => Promise<ReturnType<Methods[Name]>>
