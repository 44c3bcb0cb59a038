// `client.encryption`: turns end-to-end encryption on, and verifies contacts.

import { invalid, SynodError, type Problem } from '../errors.js'
import {
  checkName,
  checkPeer,
  deriveConversationId,
  type ConversationId,
  type Peer,
} from '../ids.js'
import type { CallKeys } from '../keys/calls.js'
import { requireEncryptionSupport } from '../keys/module.js'
import { encryptionRefused } from '../keys/store.js'
import type { Verifier } from '../keys/verifier.js'
import { LiveQuery } from '../observable.js'
import type { Conversation } from '../records.js'
import type { Loadable, Verifications } from '../types.js'
import type { ClientContext } from './context.js'
import { ENCRYPTION_CANCELLED } from './outgoing.js'

/** How long `enable` waits for the cluster's answer. */
const ENCRYPTION_WAIT_MS = 30_000

/** End-to-end encryption of conversations. The user's own keys are in `client.identity` and `client.keyBackup`. */
export class Encryption {
  /** @internal */
  constructor(
    private readonly context: ClientContext,
    private readonly verifier: Verifier,
    private readonly callKeys: CallKeys,
  ) {}

  /**
   * Turns end-to-end encryption on permanently. In a group, only an owner or admin may do this.
   * Messages that are queued after this call wait for the keys.
   *
   * The call resolves once the conversation is encrypted. If that takes long, it resolves earlier,
   * and the conversation's `encryptionRequested` stays set.
   *
   * If the cluster refuses, the call rejects with `encryption_refused` and the reason. That ends
   * the request for encryption: the messages that waited for it fail with the same problem, and
   * later ones are not encrypted.
   *
   * The call can also reject for other reasons, such as `no_reader` (no other member has a device
   * that could decrypt), `unsupported_in_channel`, `crypto_unavailable` and `crypto_blocked`. Such
   * a rejection ends the request in the same way, unless encryption had already been requested
   * before this call.
   */
  async enable(peer: Peer): Promise<void> {
    const conversation = this.context.conversationId(peer)
    requireEncryptionSupport()
    const me = this.context.requireUser()
    // Store the request for encryption before making any network call, so that messages wait for
    // keys from now on. Otherwise a node could delay its response until the application's next
    // message had been sent as plaintext.
    const isNew = await this.context.store.encryptionRequests.add(conversation, checkPeer(peer))
    try {
      await this.context.rest.keys.checkCanEncrypt(conversation, peer, me)
      await this.callKeys('start')
    } catch (error) {
      if (!isNew || !(error instanceof SynodError)) throw error
      // Ignore the error if the conversation has become encrypted meanwhile. Another member may
      // have turned encryption on, or this device's engine may have completed the request.
      if ((await this.context.store.conversations.get(conversation))?.encrypted) return
      await this.#cancelEncryption(conversation, encryptionRefused(error.problem))
      throw error
    }
    this.context.tabs.outboxChanged()
    const row = await this.#encryptionOutcome(conversation)
    if (row?.encrypted) return
    if (row?.encryptionRequested === false) throw new SynodError(ENCRYPTION_CANCELLED)
    if (!row?.encryptionRefused) return
    await this.#cancelEncryption(conversation, row.encryptionRefused)
    throw new SynodError(row.encryptionRefused)
  }

  /**
   * Withdraws a request for encryption that is still pending or was refused, so that later messages
   * are sent unencrypted.
   *
   * Messages that were waiting for keys fail with `encryption_cancelled`, since they were meant to
   * be encrypted. Call this only when the user asks for it. Rejects with `conflict` if the
   * conversation is already encrypted.
   */
  async cancel(peer: Peer): Promise<void> {
    await this.#cancelEncryption(this.context.conversationId(peer), ENCRYPTION_CANCELLED)
  }

  /**
   * Fetches the identity of the peer (in a group, of `member`), and returns their 60-digit safety
   * number with this user.
   *
   * If both users see the same number, each has the other's real identity key. Returns undefined if
   * this device is not approved, or if the other user has no approved device.
   */
  async safetyNumber(peer: Peer, member?: string): Promise<string | undefined> {
    const user = checkPeer(peer).kind === 'direct' ? peer.name : member
    if (user === undefined) return undefined
    checkName('member', user)
    return this.verifier.safetyNumber(user)
  }

  /**
   * Remembers that the user compared `safetyNumber` with the peer, or in a group with `member`.
   *
   * From then on, sending pauses in any conversation with that contact while the contact or this
   * user has an unapproved device in it. Rejects with `safety_number_changed` if the number is not
   * the current one. It can also reject with `device_not_approved` or `no_identity`.
   */
  async verify(peer: Peer, safetyNumber: string, member?: string): Promise<void> {
    const user = checkPeer(peer).kind === 'direct' ? peer.name : member
    if (user === undefined || user === this.context.requireUser())
      throw invalid('member', 'must be another member')
    checkName('member', user)
    if (typeof safetyNumber !== 'string') throw invalid('safetyNumber', 'must be a string')
    await this.verifier.verify(user, safetyNumber)
  }

  /**
   * Removes a user's verification. Sending resumes in the conversations that were paused because of
   * that verification.
   */
  async unverify(userId: string): Promise<void> {
    const me = this.context.requireUser()
    checkName('userId', userId)
    if (userId === me)
      throw invalid('userId', 'must be another user; approve or sign out a device of your own')
    await this.callKeys('unverify', userId, Date.now())
  }

  /**
   * Dismisses the warnings about each user who has a device in this conversation's
   * `unapprovedDevices`. Call it only when the user asks.
   *
   * The warnings about those users end in all conversations, not just this one. If one of the
   * devices still pauses sending in a conversation, its warning is recorded again.
   */
  async dismissWarnings(peer: Peer): Promise<void> {
    const row = await this.context.store.conversations.get(this.context.conversationId(peer))
    const users = new Set(row?.unapprovedDevices?.map(({ user }) => user))
    if (users.size > 0) await this.callKeys('dismissWarnings', [...users])
  }

  /** Returns the verification state of each other member of an encrypted conversation. */
  verifications(peer: Peer): Loadable<Verifications> {
    const checked = checkPeer(peer)
    return new LiveQuery<Verifications>(
      this.context.source,
      { members: [], verified: false, loading: true },
      async () => {
        const me = this.context.source.userId
        if (!me) return { members: [], verified: false, loading: false }
        return {
          ...(await this.context.store.keys.verifications(deriveConversationId(me, checked))),
          loading: false,
        }
      },
    )
  }

  /**
   * Waits until the conversation's request for encryption has an outcome, and returns the
   * conversation. Returns undefined if the wait times out.
   */
  #encryptionOutcome(id: ConversationId): Promise<Conversation | undefined> {
    return new Promise((resolve) => {
      const finish = (row?: Conversation) => {
        clearTimeout(timer)
        unsubscribe()
        resolve(row)
      }
      const check = () => {
        if (this.context.source.isClosed) return finish()
        this.context.store.conversations.get(id).then(
          (row) => {
            const isOver = !row?.encryptionRequested || row.encrypted
            if (isOver || row.encryptionRefused || row.encryptionStalled) finish(row)
          },
          () => finish(),
        )
      }
      const timer = setTimeout(finish, ENCRYPTION_WAIT_MS)
      const unsubscribe = this.context.source.onChange(check)
      check()
    })
  }

  async #cancelEncryption(id: ConversationId, problem: Problem): Promise<void> {
    const updates = await this.context.store.encryptionRequests.cancel(id, problem)
    this.context.tabs.broadcast({ kind: 'changed', updates })
    this.context.tabs.outboxChanged()
  }
}
