// Stores the state of end-to-end encryption.
//
// The table `secrets` belongs to the encryption module, and only the leader tab reads it. The
// module also reports what the user must see: who is verified, and why a conversation is paused.
// These reports are copied to ordinary rows in the same transaction, so that every tab can show
// them without loading the module.

import { localProblem, type Problem } from '../errors.js'
import type { ConversationId, Peer } from '../ids.js'
import type { OldKeys } from '../migration/formats.js'
import { deleteOldKeys, deleteOldSigner, readOldKeys } from '../migration/key-import.js'
import type { Conversation, Message, Reaction, Signer } from '../records.js'
import { ALL_KEYS, CHUNK_ROWS, type RunTransaction, type Tables } from '../tables.js'
import type { IdentityStatus, MemberVerification, Verifications } from '../types.js'
import { lowerBoundary } from './boundary.js'
import type { ConversationStatus, Secret, SecretChange, TrustSummary } from './module-types.js'

/**
 * The name prefix of the secrets that mark a message as shown. Unlike a conversation's other
 * secrets, these are not loaded into the module.
 */
const SHOWN_PREFIX = 'ff'

/**
 * What is known about a conversation's encryption. If a conversation has no row, nothing is known.
 */
export interface ConversationKeys {
  id: ConversationId
  /**
   * `plaintext` means that the cluster has said that the conversation is not encrypted. For the
   * other states, see `ConversationStatus`.
   */
  state: 'plaintext' | 'requested' | 'outside' | 'joined'
  /** The sequence number of the earliest handshake or encrypted message seen, or 0. */
  encryptedFrom: number
  members: MemberVerification[]
  /** The cluster's history was rewritten, and the module has yet to be told. */
  isRewritten?: boolean
}

/**
 * A verified contact, or this device's own user. Each approved device is written as its id, a slash
 * and its key.
 */
export interface Contact {
  user: string
  isOwn: boolean
  /**
   * Whether the signed-in user has verified any contact. If so, the signed-in user's own devices
   * need approval too. This field is set only in the signed-in user's row.
   */
  hasVerifiedContacts?: boolean
  approved: string[]
}

/**
 * The user's request to turn encryption on, or the cancellation of such a request. It is stored
 * until the module has received it.
 */
export interface EncryptionRequest {
  id: ConversationId
  peer: Peer
  isCancelled?: boolean
  /** Distinguishes this request from a later one for the same conversation. */
  attempt?: string
}

/** Everything about encryption that one batch of the engine has changed. */
export interface KeysUpdate {
  secrets: SecretChange[]
  rows: ConversationKeys[]
  statuses: ConversationStatus[]
  trust?: TrustSummary | undefined
  /**
   * The encryption requests that the module has received, and that can therefore be removed from
   * the store.
   */
  handled: EncryptionRequest[]
  /** Whether the module has imported the keys that the store's migration left for it. */
  isImported: boolean
}

export function secretKey({ conversation, name }: Omit<Secret, 'value'>): string {
  return `${conversation}/${name}`
}

/** The values of `Signer.check`. */
const CHECK = { unchecked: 0, approved: 1, unapproved: 2 }

/**
 * Updates the `unapprovedDevice` flag of a message and of its reactions, according to what is known
 * now about the sending devices.
 *
 * The flag can change after a message has arrived: the sending device can turn out to be approved,
 * and its user can be verified later (`Keyring::recheck_signer` in clients/e2ee).
 */
export async function withSignerMark(
  message: Message,
  contactOf: (user: string) => Promise<Contact | undefined>,
): Promise<Message> {
  const isUnapproved = async (user: string, signer: Signer | undefined) => {
    if (!signer || signer.check === CHECK.approved) return false
    const contact = await contactOf(user)
    const needsApproval = contact && (!contact.isOwn || contact.hasVerifiedContacts)
    return (
      (signer.check === CHECK.unapproved || needsApproval) &&
      !contact?.approved.includes(`${signer.device}/${signer.key}`)
    )
  }
  const { sender, signer, editSigner, reactionSigners } = message
  const isMarked = (await isUnapproved(sender, signer)) || (await isUnapproved(sender, editSigner))
  if (!isMarked && !message.unapprovedDevice && !reactionSigners) return message
  const signers = new Map(reactionSigners?.map(({ user, signer }) => [user, signer]))
  const reactions: Reaction[] = []
  for (const { user, text } of message.reactions) {
    const isDoubtful = await isUnapproved(user, signers.get(user))
    reactions.push({ user, text, ...(isDoubtful && { unapprovedDevice: true }) })
  }
  const { unapprovedDevice: _, ...unmarked } = message
  return { ...unmarked, reactions, ...(isMarked && { unapprovedDevice: true }) }
}

/** Returns the problem with which messages fail after the cluster has refused to turn encryption on. */
export function encryptionRefused({ detail }: Pick<Problem, 'detail'>): Problem {
  return localProblem('encryption_refused', `Encryption could not be turned on: ${detail}`)
}

export class KeyStore {
  constructor(private readonly run: RunTransaction) {}

  /** Reads what the module needs to start. */
  start(): Promise<{ secrets: Secret[]; old: OldKeys | undefined; hasEncrypted: boolean }> {
    return this.run('read', async (tx) => ({
      secrets: await readSecrets(tx, ''),
      old: await readOldKeys(tx),
      hasEncrypted: (await tx.meta.get('hasEncrypted')) ?? false,
    }))
  }

  secrets(id: ConversationId): Promise<Secret[]> {
    return this.run('read', (tx) => readSecrets(tx, id))
  }

  async hasAnySecret(conversation: ConversationId, names: string[]): Promise<boolean> {
    const keys = names.map((name) => secretKey({ conversation, name }))
    const found = await this.run('read', (tx) => Promise.all(keys.map(tx.secrets.get)))
    return found.some((secret) => secret !== undefined)
  }

  conversations(ids: ConversationId[]): Promise<(ConversationKeys | undefined)[]> {
    return this.run('read', (tx) => Promise.all(ids.map(tx.keys.get)))
  }

  /**
   * Returns the pending requests to turn encryption on.
   *
   * Call this after `OutboxStore.all`, not before. The user may request encryption and then queue a
   * message. Reading the outbox first ensures that the caller never sees such a message without
   * also seeing the request.
   */
  async requests(): Promise<EncryptionRequest[]> {
    return (await this.run('read', (tx) => tx.meta.get('encryptionRequests'))) ?? []
  }

  /**
   * Returns up to `count` encrypted conversations whose status the encryption module should report
   * again. Their ids are below `before`, in descending order.
   *
   * If `all` is set, every encrypted conversation qualifies. Otherwise a conversation qualifies
   * only if this device lacks its keys, or if it has a verified member or a warning.
   */
  toReview(before: ConversationId, count: number, all: boolean): Promise<ConversationId[]> {
    return this.run('read', async (tx) => {
      const contacts = new Set((await tx.contacts.getAll()).map(({ user }) => user))
      const isAffected = ({ state, userId }: MemberVerification) =>
        state !== 'unverified' || contacts.has(userId)
      const found: ConversationId[] = []
      for (let to = before || ALL_KEYS.to; found.length < count;) {
        const rows = await tx.keys.getAll({ from: '', to }, CHUNK_ROWS)
        for (const { id, state, members } of rows.toReversed()) {
          if (state === 'plaintext' || found.length >= count) continue
          const isDue = all || state !== 'joined' || members.some(isAffected)
          // A warning about a user remains even after that user has left the conversation.
          if (isDue || (await tx.conversations.get(id))?.unapprovedDevices) found.push(id)
        }
        if (rows.length < CHUNK_ROWS) break
        to = rows[0]!.id
      }
      return found
    })
  }

  async identity(): Promise<Omit<IdentityStatus, 'loading'>> {
    const stored = await this.run('read', (tx) => tx.meta.get('identity'))
    return stored ?? { state: 'unknown', devices: [] }
  }

  verifications(id: ConversationId): Promise<Omit<Verifications, 'loading'>> {
    return this.run('read', async (tx) => {
      const [keys, row] = await Promise.all([tx.keys.get(id), tx.conversations.get(id)])
      if (keys?.state !== 'joined') return { members: [], verified: false }
      const { members } = keys
      const hasWarning = row?.pausedBy !== undefined || row?.unapprovedDevices !== undefined
      const areVerified = members.length > 0 && members.every(({ state }) => state === 'verified')
      return { members, verified: areVerified && !hasWarning }
    })
  }
}

function readSecrets(tx: Tables, id: ConversationId): Promise<Secret[]> {
  return tx.secrets.getAll({ from: `${id}/`, to: `${id}/${SHOWN_PREFIX}` })
}

export async function applyKeys(tx: Tables, me: string, update: KeysUpdate): Promise<void> {
  for (const { value, ...name } of update.secrets)
    await (value ? tx.secrets.put({ ...name, value }) : tx.secrets.delete(secretKey(name)))
  for (const row of update.rows) {
    // The stored boundary (the seq at which encryption begins) may be lower than that in the
    // engine's copy of the row. A history page, the conversation list or the key backup may have
    // lowered it since the copy was read. Keep the lower value.
    const stored = await lowerBoundary(tx, row.id, row.encryptedFrom)
    await tx.keys.put({ ...row, encryptedFrom: stored?.encryptedFrom ?? 0 })
  }
  const encrypted = update.rows.filter(({ state }) => state === 'outside' || state === 'joined')
  if (encrypted.length > 0) await tx.meta.put('hasEncrypted', true)
  // Mark these conversations as encrypted now, without waiting for a status report from the
  // encryption module. The module may never run, because the runtime or the page's policy may not
  // allow it.
  for (const { id } of encrypted) {
    const row = await tx.conversations.get(id)
    if (row && !row.encrypted) await tx.conversations.put({ ...row, encrypted: true })
  }
  if (update.isImported) await deleteOldKeys(tx)
  if (update.trust) await saveTrust(tx, me, update.trust)
  if (update.statuses.length + update.handled.length === 0) return
  const isHandled = (request: EncryptionRequest) =>
    update.handled.some(({ id, attempt }) => id === request.id && attempt === request.attempt)
  const requests = ((await tx.meta.get('encryptionRequests')) ?? []).filter((it) => !isHandled(it))
  if (update.handled.length > 0) await tx.meta.put('encryptionRequests', requests)
  for (const status of update.statuses) {
    const row = await tx.conversations.get(status.id)
    const isOvertaken = requests.some(({ id }) => id === status.id)
    if (row) await tx.conversations.put(withStatus(row, status, isOvertaken))
  }
}

/**
 * Returns a conversation's row with the module's status applied.
 *
 * `isOvertaken` means that the user has repeated or cancelled the request for encryption in the
 * meantime, so the outcome that the status reports for that request is out of date.
 */
function withStatus(
  row: Conversation,
  { state, hasGivenUp, refusal, pausedBy, warnings }: ConversationStatus,
  isOvertaken: boolean,
): Conversation {
  const isWaiting = state === 'requested' && !isOvertaken
  return {
    ...row,
    ...((state === 'outside' || state === 'joined') && { encrypted: true }),
    encryptionStalled: isWaiting && hasGivenUp && !refusal,
    encryptionRefused: isWaiting && refusal ? encryptionRefused(refusal) : undefined,
    pausedBy: pausedBy.length > 0 ? pausedBy : undefined,
    unapprovedDevices: warnings.length > 0 ? warnings : undefined,
  }
}

async function saveTrust(tx: Tables, me: string, trust: TrustSummary): Promise<void> {
  const { state, approvalCode, devices } = trust
  await tx.meta.put('identity', { state, devices, ...(approvalCode && { approvalCode }) })
  await tx.meta.put('identityUploads', trust.uploads)
  await tx.contacts.delete(ALL_KEYS)
  const hasVerifiedContacts = trust.contacts.some(({ user }) => user !== me)
  for (const contact of trust.contacts) {
    const isOwn = contact.user === me
    await tx.contacts.put({ ...contact, isOwn, ...(isOwn && { hasVerifiedContacts }) })
  }
}

/** Notes that a conversation's history was rewritten, which ends its MLS group on this device. */
export async function markRewritten(tx: Tables, id: ConversationId): Promise<void> {
  const row = await tx.keys.get(id)
  if (row?.state === 'joined' || row?.state === 'outside')
    await tx.keys.put({ ...row, state: 'outside', members: [], isRewritten: true })
}

/**
 * Prepares the stored key rows for a new device of the same user.
 *
 * The encryption module discards the old device's keys by itself. It keeps the user's identity, the
 * verifications and the warnings.
 */
export async function adoptKeys(tx: Tables): Promise<void> {
  await tx.keys.forEach(ALL_KEYS, async (row) => {
    if (row.state === 'plaintext') await tx.keys.delete(row.id)
    if (row.state === 'joined') await tx.keys.put({ ...row, state: 'outside', members: [] })
  })
  await deleteOldSigner(tx)
}
