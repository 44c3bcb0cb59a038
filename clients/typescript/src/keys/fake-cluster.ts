// Test support: an in-memory conversation log that enforces the cluster's encryption rules, and
// devices that use it. A device is restored from its stored rows before every step, so tests cannot
// depend on state that a closed tab would lose.

import { deriveConversationId, generateId, type Peer } from '../ids.js'
import type { Problem } from '../errors.js'
import {
  isHandshake,
  type Change,
  type Handshake,
  type Message,
  type OutgoingMessage,
  type EncryptedPayload,
} from '../records.js'
import {
  Keys,
  loadMls,
  type KeyResponse,
  type KeyRequest,
  type StoredIdentity,
  type StoredGroup,
} from './index.js'
import { parseIdentity, type DeviceIdentity } from './identity.js'

const problem = (code: string, expected = 0): Problem => ({
  code,
  detail: '',
  retryable: false,
  retryAfter: 0,
  unknown: false,
  expected,
})

export class FakeCluster {
  readonly messages: Message[] = []
  readonly packages = new Map<string, Uint8Array>()
  /** Makes publishing key packages fail. */
  isFull = false
  epoch = 0
  #oldest = 0
  #isDue = false
  #lastRemoval = 0
  #change = 0
  #groupInfo = new Uint8Array()
  /** Starts at the real time, because the MLS library reads the real clock. */
  now = Date.now()

  constructor(
    readonly id: string,
    readonly peer: Peer,
    public members: string[],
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
    { id, text, sealed, relation }: OutgoingMessage,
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

  /** Alters the last message, a handshake, as its sender could have. */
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
    if (!this.members.includes(device.user)) return { kind: 'refused' }
    if (request.kind === 'groupInfo')
      return this.epoch === 0
        ? { kind: 'notEncrypted' }
        : { kind: 'encrypted', epoch: this.epoch, groupInfo: this.#groupInfo }
    const { members } = this
    const packages = [...this.packages].map(([name, bytes]) => ({
      ...parseIdentity(new TextEncoder().encode(name))!,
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

export class TestDevice {
  /** This device's messages, by sequence number. */
  readonly known = new Map<number, Message>()
  #rows = new Map<string, StoredGroup | StoredIdentity>()
  #outbox: OutgoingMessage[] = []
  #wanted = false
  #receivedCount: number

  constructor(
    readonly log: FakeCluster,
    readonly user: string,
    readonly device: string,
  ) {
    this.#receivedCount = log.messages.length
  }

  get peer(): Peer {
    return this.log.peer.kind === 'group'
      ? this.log.peer
      : { kind: 'direct', name: this.log.members.find((item) => item !== this.user) ?? this.user }
  }
  get row(): StoredGroup {
    return this.#rows.get(this.log.id) as StoredGroup
  }
  get texts(): string[] {
    return [...this.known.values()]
      .sort((a, b) => a.seq - b.seq)
      .filter((item) => !isHandshake(item) && item.encryption !== 'invalid')
      .map((item) => item.text || `(${item.encryption})`)
  }

  /** The senders of the handshakes that this device found invalid. */
  get blamed(): string[] {
    return [...this.known.values()]
      .filter((item) => item.encryption === 'invalid')
      .map((item) => item.sender)
  }

  enqueue(text: string): void {
    const { id: conversation, now: at } = this.log
    this.#outbox.push({
      id: generateId(),
      conversation,
      peer: this.peer,
      order: 0,
      place: 0,
      text,
      replyTo: 0,
      files: [],
      at,
      tried: false,
    })
  }
  encrypt(): void {
    this.#wanted = true
  }

  /** Runs `act` on freshly restored keys, then stores their changes. */
  async #withRestoredKeys<T>(act: (keys: Keys) => Promise<T>): Promise<T> {
    const keys = new Keys(
      { user: this.user, device: this.device },
      loadMls,
      structuredClone([...this.#rows.values()]),
    )
    keys.isReady = true
    if (this.#wanted) await keys.requestEncryption(this.log.id, this.peer)
    const done = await act(keys)
    for (const row of keys.takeChanges()) this.#rows.set(row.id, structuredClone(row))
    return done
  }

  /** Processes new log entries. Returns whether there were any. */
  async receive(): Promise<boolean> {
    return (
      this.log.messages.length > this.#receivedCount &&
      this.#withRestoredKeys((keys) => this.#processLog(keys))
    )
  }

  async #processLog(keys: Keys): Promise<boolean> {
    const entries = this.log.messages.slice(this.#receivedCount)
    this.#receivedCount = this.log.messages.length
    if (!this.log.members.includes(this.user)) return false
    for (const message of await keys.decryptIncoming(structuredClone(entries), this.log.now)) {
      if (this.known.get(message.seq)?.encryption !== 'opened') this.known.set(message.seq, message)
    }
    return true
  }

  /**
   * Runs all due key requests. Before the first response arrives, `leaving` is removed and
   * `arriving` sends its next message; this device observes both.
   */
  async request(leaving = '', arriving?: TestDevice): Promise<boolean> {
    return this.#withRestoredKeys(async (keys) => {
      await keys.sendable(this.#outbox)
      let progressed = false
      for (
        let request = await keys.nextRequest(this.log.now);
        request;
        request = await keys.nextRequest(this.log.now)
      ) {
        const response = this.log.respond(this, request)
        if (leaving) keys.processChanges(this.#removal(leaving, this.log.remove(leaving)))
        leaving = ''
        if (await arriving?.send()) await this.#processLog(keys)
        arriving = undefined
        await keys.onResponse(request, response, this.log.now)
        progressed ||=
          request.kind !== 'groupInfo' &&
          response.kind !== 'unavailable' &&
          keys.stalledConversations().length === 0
      }
      return progressed
    })
  }

  /** Sends the next sendable message. With `lost`, the response is dropped. */
  async send(lost = false): Promise<boolean> {
    const next = await this.#withRestoredKeys(async (keys) => {
      const [message] = await keys.sendable(this.#outbox)
      if (!message?.sealed && message) {
        const sealed = await keys.encrypt(message)
        if (sealed) message.sealed = sealed
      }
      return message
    })
    if (!next) return false
    const response = this.log.append(this.user, this.device, structuredClone(next))
    if (lost) return true
    await this.#withRestoredKeys(async (keys) => {
      if (typeof response === 'number') {
        const step = keys.onStored(next.id, response, this.log.now)
        this.known.set(
          response,
          step ?? {
            ...this.log.messages[response - 1]!,
            text: next.text,
            ...(next.sealed ? { encryption: 'opened' } : {}),
          },
        )
        this.#outbox = this.#outbox.filter((item) => item.id !== next.id)
      } else {
        keys.onRefused(next.id, this.log.id, response, this.log.now)
        delete next.sealed
      }
    })
    return true
  }

  async list(): Promise<void> {
    await this.#withRestoredKeys((keys) =>
      keys.joinListed([{ id: this.log.id, peer: this.peer }], this.log.now),
    )
  }

  #removal(member: string, number: number): Change[] {
    return [
      {
        conversation: this.log.id,
        number,
        after: 0,
        by: 'x',
        at: 0,
        what: { kind: 'removed', member },
      },
    ]
  }
  async notifyRemoval(member: string, number: number): Promise<void> {
    await this.#withRestoredKeys(async (keys) => keys.processChanges(this.#removal(member, number)))
  }

  /** The key package that this device would publish. */
  async keyPackage(): Promise<Uint8Array> {
    const request = await this.#withRestoredKeys((keys) => keys.nextRequest(this.log.now))
    if (request?.kind !== 'publish') throw new Error('key package already published')
    return request.package
  }

  /** Changes the keys, and sends the handshake. */
  async rekey(): Promise<void> {
    await this.#withRestoredKeys(async (keys) => {
      keys.onRefused('', this.log.id, problem('rekey_due'), this.log.now)
      const request = await keys.nextRequest(this.log.now)
      if (request?.kind !== 'roster') throw new Error('expected a roster request')
      await keys.onResponse(request, this.log.respond(this, request), this.log.now)
    })
    await this.send()
  }

  /** Acts as a malicious member: commits a device that its user never published. */
  async commitUnpublishedDevice(impostor: TestDevice): Promise<void> {
    const { user, device } = impostor
    const bytes = await impostor.keyPackage()
    await this.#withRestoredKeys(async (keys) => {
      keys.onRefused('', this.log.id, problem('rekey_due'), this.log.now)
      const request = await keys.nextRequest(this.log.now)
      const response = request && this.log.respond(this, request)
      if (response?.kind !== 'roster') throw new Error('expected a roster request')
      await keys.onResponse(
        request!,
        { ...response, packages: [...response.packages, { user, device, bytes }] },
        this.log.now,
      )
    })
  }
}

/** Steps all devices until none has work left. */
export async function runUntilIdle(...devices: TestDevice[]): Promise<void> {
  for (let quiet = 0; quiet < 3; quiet += 1) {
    for (const device of devices) {
      const did = [await device.receive(), await device.request(), await device.send()]
      if (did.some(Boolean)) quiet = -1
    }
    devices[0]!.log.now += 600
  }
}

export async function directCluster(): Promise<FakeCluster> {
  const peer: Peer = { kind: 'direct', name: 'ben' }
  return new FakeCluster(await deriveConversationId('anna', peer), peer, ['anna', 'ben'])
}
export async function groupCluster(members: string[]): Promise<FakeCluster> {
  const peer: Peer = { kind: 'group', name: 'crew' }
  return new FakeCluster(await deriveConversationId('anna', peer), peer, members)
}
