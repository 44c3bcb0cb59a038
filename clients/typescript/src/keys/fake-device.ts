// Test support: a device that consists only of its keys and a store, and that a test drives step by
// step.
//
// It uses `Keys` in the same way as the engine does, but against a `FakeCluster`, and it takes the
// time from that cluster's clock.

import { generateId, type Peer } from '../ids.js'
import { isHandshake, type Message, type OutgoingMessage } from '../records.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import { openTables } from '../tables.js'
import { problem, type FakeCluster } from './fake-cluster.js'
import { Keys, type NumberedRequest } from './keys.js'
import type { Secret } from './module-types.js'
import { applyKeys } from './store.js'

const REQUESTS_MAX = 4

export class TestDevice {
  /** This device's messages, by sequence number. */
  readonly known = new Map<number, Message>()
  readonly store: Store
  #keys: Keys | undefined
  #outbox: OutgoingMessage[] = []
  #queuedCount = 0
  #isEncryptionWanted = false
  #receivedCount: number

  constructor(
    readonly log: FakeCluster,
    readonly user: string,
    readonly device: string,
    private readonly storage = memoryStorage(),
  ) {
    this.store = new Store(storage)
    this.#receivedCount = log.messages.length
  }

  get peer(): Peer {
    return this.log.peer.kind === 'group'
      ? this.log.peer
      : { kind: 'direct', name: this.log.members.find((item) => item !== this.user) ?? this.user }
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

  async state(): Promise<string | undefined> {
    return (await this.store.keys.conversations([this.log.id]))[0]?.state
  }

  /** Loads the secrets of a recorded device into this device, which must not have run yet. */
  restore(secrets: Secret[]): Promise<void> {
    return this.storage.transaction('write', async (tx) => {
      for (const secret of secrets) await openTables(tx).secrets.put(secret)
    })
  }

  /**
   * Drops all state that is not stored, as closing a tab does. The next step starts the device
   * again.
   */
  close(): void {
    this.#keys?.keyring.close()
    this.#keys = undefined
  }

  enqueue(text: string, id = generateId()): void {
    const { id: conversation, now: at } = this.log
    const place = (this.#queuedCount += 1)
    const rest = { order: 0, replyTo: 0, files: [], tried: false }
    this.#outbox.push({ id, conversation, peer: this.peer, place, text, at, ...rest })
  }

  encrypt(): void {
    this.#isEncryptionWanted = true
  }

  async #open(): Promise<Keys> {
    let onLoaded = () => {}
    const loaded = new Promise<void>((resolve) => (onLoaded = resolve))
    const me = { user: this.user, device: this.device }
    const keys = await Keys.open(me, this.store.keys, onLoaded, () => this.log.now)
    keys.need()
    await loaded
    if (keys.keyring.failure) throw keys.keyring.failure
    return keys
  }

  /** Runs `act` as one batch, and stores its changes. Returns the requests that are due. */
  async batch(act: (keys: Keys) => unknown, requestsMax = 0): Promise<NumberedRequest[]> {
    const keys = (this.#keys ??= await this.#open())
    await keys.begin()
    if (this.#isEncryptionWanted) await keys.handleRequests([{ id: this.log.id, peer: this.peer }])
    this.#isEncryptionWanted = false
    await act(keys)
    const { update, requests } = await keys.finish(requestsMax, [])
    if (update)
      await this.storage.transaction('write', (tx) => applyKeys(openTables(tx), this.user, update))
    return requests
  }

  /** Processes new log entries. Returns whether there were any. */
  async receive(): Promise<boolean> {
    const entries = this.log.messages.slice(this.#receivedCount)
    this.#receivedCount = this.log.messages.length
    if (entries.length === 0 || !this.log.members.includes(this.user)) return false
    await this.batch(async (keys) => {
      for (const message of await keys.decryptIncoming(structuredClone(entries)))
        if (!this.known.has(message.seq)) this.known.set(message.seq, message)
    })
    return true
  }

  /** Runs all due key requests. Returns whether that may have changed anything. */
  async request(): Promise<boolean> {
    let hasProgressed = false
    for (;;) {
      const requests = await this.batch((keys) => keys.sendable(this.#outbox, []), REQUESTS_MAX)
      if (requests.length === 0) return hasProgressed
      for (const request of requests) {
        const response = this.log.respond(this, request)
        await this.batch((keys) => keys.onResponse(request, response))
        hasProgressed ||= response.kind === 'published' || response.kind === 'roster'
      }
    }
  }

  /** Sends the next sendable message. With `isResponseLost`, the device does not learn the outcome. */
  async send(isResponseLost = false): Promise<boolean> {
    let next = undefined as OutgoingMessage | undefined
    await this.batch(async (keys) => {
      const [message] = await keys.sendable(this.#outbox, [])
      const sealed = message && (message.sealed ?? (await keys.encrypt(message)))
      if (sealed) next = sealed === 'plaintext' ? message : Object.assign(message, { sealed })
    })
    if (!next) return false
    const sent = next
    const response = this.log.append(this.user, this.device, structuredClone(sent))
    if (isResponseLost) return true
    await this.batch(async (keys) => {
      if (typeof response !== 'number') {
        await keys.onRefused(sent.id, this.log.id, response)
        delete sent.sealed
        return
      }
      const handshake = await keys.onStored(sent.id, response, this.log.now)
      const own = { ...this.log.messages[response - 1]!, text: sent.text }
      this.known.set(response, handshake ?? (sent.sealed ? { ...own, encryption: 'opened' } : own))
      this.#outbox = this.#outbox.filter(({ id }) => id !== sent.id)
    })
    return true
  }

  /**
   * Simulates the device finding the conversation in its conversation list, marked as encrypted.
   */
  async list(): Promise<void> {
    await this.batch((keys) => keys.joinListed([{ id: this.log.id, peer: this.peer }]))
  }

  async notifyRemoval(member: string, number: number): Promise<void> {
    const what = { kind: 'removed' as const, member }
    const change = { conversation: this.log.id, number, after: 0, by: 'x', at: 0, what }
    await this.batch((keys) => keys.processChanges([change]))
  }

  /** Changes the keys, and sends the handshake. */
  async rekey(): Promise<void> {
    await this.batch((keys) => keys.onRefused('', this.log.id, problem('rekey_due')))
    this.log.now += 600
    await this.request()
    await this.send()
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
