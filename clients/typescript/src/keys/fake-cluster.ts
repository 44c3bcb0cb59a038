// Test support: an in-memory conversation log that enforces the cluster's encryption rules.

import type { Problem } from '../errors.js'
import { deriveConversationId, type Peer } from '../ids.js'
import type { EncryptedPayload, Handshake, Message, OutgoingMessage } from '../records.js'
import type { KeyRequest, KeyResponse } from './requests.js'

export interface DeviceIdentity {
  user: string
  device: string
}

/** Parses a user id, a slash and a device id. */
export function parseIdentity(name: string): DeviceIdentity {
  const [user = '', device = ''] = name.split('/')
  return { user, device }
}

export const problem = (code: string, expected = 0): Problem => ({
  code,
  detail: '',
  retryable: false,
  retryAfter: 0,
  unknown: false,
  expected,
})

export class FakeCluster {
  readonly messages: Message[] = []
  /** Makes publishing key packages fail. */
  isFull = false
  /**
   * If set, the first handshake is refused with this problem, as it would be under a cluster's
   * policy.
   */
  refusal: Problem | undefined
  epoch = 0
  #oldest = 0
  #isDue = false
  #lastRemoval = 0
  #change = 0
  #groupInfo = new Uint8Array()
  now = Date.now()

  constructor(
    readonly id: string,
    readonly peer: Peer,
    public members: string[],
    /**
     * The key packages, keyed by user id, a slash and device id. All logs of one cluster share this
     * map.
     */
    readonly packages = new Map<string, Uint8Array>(),
  ) {}

  remove(user: string): number {
    this.members = this.members.filter((member) => member !== user)
    this.#lastRemoval = ++this.#change
    this.#isDue = this.epoch > 0
    return this.#change
  }

  append(
    sender: string,
    device: string,
    { id, text, sealed, relation }: Pick<OutgoingMessage, 'id' | 'text' | 'sealed' | 'relation'>,
  ): number | Problem {
    const known = this.messages.find((message) => message.messageId === id)
    if (known)
      return JSON.stringify(known.sealed) === JSON.stringify(sealed)
        ? known.seq
        : problem('conflict')
    const refusal = this.#validate(sender, sealed)
    if (refusal) return refusal
    if (sealed?.handshake) {
      this.epoch += 1
      this.#isDue = false
      this.#groupInfo = sealed.handshake.groupInfo.slice()
    }
    const peer =
      this.peer.kind === 'group'
        ? this.peer
        : {
            kind: 'direct' as const,
            name: this.members.find((member) => member !== sender) ?? sender,
          }
    this.messages.push({
      conversation: this.id,
      seq: this.messages.length + 1,
      sender,
      device,
      peer,
      messageId: id,
      at: this.now,
      text: sealed ? '' : text,
      uris: [],
      replyTo: 0,
      edits: 0,
      deleted: false,
      reactions: [],
      chain: '',
      ...(sealed ? { sealed, silent: relation !== undefined } : {}),
    })
    return this.messages.length
  }

  /**
   * Applies `alter` to the last message of the log, which must be a handshake. This simulates a
   * malicious sender.
   */
  tamper(alter: (handshake: Handshake, previous: Handshake) => void): void {
    const [previous, last] = this.messages
      .flatMap((message) => message.sealed?.handshake ?? [])
      .slice(-2) as [Handshake, Handshake]
    alter(last, previous)
    this.#groupInfo = last.groupInfo.slice()
  }

  #validate(sender: string, sealed: EncryptedPayload | undefined): Problem | undefined {
    if (!this.members.includes(sender)) return problem('not_a_member')
    if (!sealed) return this.epoch > 0 ? problem('encrypted_only') : undefined
    if (sealed.handshake) {
      if (this.refusal && this.epoch === 0) return this.refusal
      if (sealed.epoch !== this.epoch) return problem('stale_epoch', this.epoch)
      return sealed.handshake.change < this.#lastRemoval
        ? problem('stale_members', this.#change)
        : undefined
    }
    if (this.epoch === 0) return problem('not_encrypted')
    if (this.#isDue) return problem('rekey_due')
    return sealed.epoch > this.epoch || sealed.epoch < Math.max(this.epoch - 3, this.#oldest)
      ? problem('stale_epoch', this.epoch)
      : undefined
  }

  respond(device: DeviceIdentity, request: KeyRequest): KeyResponse {
    if (request.kind === 'publish') {
      if (this.isFull) return { kind: 'unavailable' }
      this.packages.set(`${device.user}/${device.device}`, request.package)
      return { kind: 'published' }
    }
    // Refuse every request for a list of devices. A `TestDevice` therefore never gets an identity,
    // and nobody approves it.
    if (request.kind === 'devices' || !this.members.includes(device.user))
      return { kind: 'refused' }
    if (request.kind === 'groupInfo')
      return this.epoch === 0
        ? { kind: 'notEncrypted' }
        : { kind: 'encrypted', epoch: this.epoch, groupInfo: this.#groupInfo }
    const { members } = this
    const packages = [...this.packages].map(([name, bytes]) => ({
      ...parseIdentity(name),
      bytes,
    }))
    return {
      kind: 'roster',
      members,
      packages: packages.filter(
        ({ user }) => members.includes(user) && (request.of ?? members).includes(user),
      ),
    }
  }
}

export function directCluster(): FakeCluster {
  const peer: Peer = { kind: 'direct', name: 'ben' }
  return new FakeCluster(deriveConversationId('anna', peer), peer, ['anna', 'ben'])
}
export function groupCluster(
  members: string[],
  name = 'crew',
  packages?: FakeCluster['packages'],
): FakeCluster {
  const peer: Peer = { kind: 'group', name }
  return new FakeCluster(deriveConversationId('anna', peer), peer, members, packages)
}
