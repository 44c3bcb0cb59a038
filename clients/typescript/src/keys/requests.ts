// Key requests that must complete before a conversation can send. Each conversation has at most one
// in flight, retried with backoff.

import type { ConversationId, Peer } from '../ids.js'
import type { DeviceIdentity } from './identity.js'

/** A REST request made on behalf of the encryption layer. */
export type KeyRequest =
  /** Publish this key package, so that others can add this device. */
  | { kind: 'publish'; package: Uint8Array }
  /** Fetch the conversation's epoch and GroupInfo. */
  | { kind: 'groupInfo'; id: ConversationId }
  /** Fetch the members and their key packages; `of` limits whose packages are fetched. */
  | { kind: 'roster'; id: ConversationId; peer: Peer; of?: string[] }

/** A key package with the device that published it, which may differ from the one it names. */
export interface PublishedPackage extends DeviceIdentity {
  bytes: Uint8Array
}

export type KeyResponse =
  | { kind: 'published' }
  /** The conversation has no keys, or is not visible to this user. */
  | { kind: 'notEncrypted' }
  /** The conversation is encrypted; `groupInfo` allows an external join. */
  | { kind: 'encrypted'; epoch: number; groupInfo: Uint8Array }
  | { kind: 'roster'; members: string[]; packages: PublishedPackage[] }
  /** Refused permanently. */
  | { kind: 'refused' }
  | { kind: 'unavailable' }

/** How long a device without keys waits for a Welcome before it joins by external commit. */
const WELCOME_TIMEOUT_MS = 500
const BACKOFF_INITIAL_MS = 100
const BACKOFF_MS_MAX = 5_000
/**
 * Delay after a refusal. A member may get a capable device, or this user become an admin, without
 * any notification.
 */
const REFUSED_RETRY_DELAY_MS = 60_000

/** Outstanding key work and retry state for one conversation. */
export class PendingKeyWork {
  /** The cluster requires new keys. */
  needsRekey = false
  usersToAdd = new Set<string>()
  /** Refused by the cluster, or no other member could decrypt: paused for now. */
  givenUp = false
  /** This device could not enter the group. It tries again only for a message to send or to read. */
  isDormant = false
  inFlight = false
  /** The last membership change known when the request was sent. */
  changeAtRequest = 0
  notBefore = 0
  #attempts = 0

  /** Delays the next request, which a Welcome may make unnecessary. */
  waitForWelcome(now: number): void {
    this.notBefore = Math.max(this.notBefore, now + WELCOME_TIMEOUT_MS)
    this.givenUp = false
  }
  isDue(now: number): boolean {
    return !this.inFlight && !this.isDormant && this.notBefore <= now
  }
  giveUp(now: number): void {
    this.givenUp = true
    this.notBefore = now + REFUSED_RETRY_DELAY_MS
  }
  retryNow(): void {
    this.givenUp = false
    this.notBefore = 0
  }
  recordSuccess(): void {
    this.inFlight = false
    this.#attempts = 0
  }
  recordFailure(now: number): void {
    this.inFlight = false
    this.notBefore =
      now + Math.min(BACKOFF_MS_MAX, BACKOFF_INITIAL_MS * 2 ** Math.min(16, this.#attempts))
    this.#attempts += 1
  }
  /** Called when the handshake was accepted. */
  complete(): void {
    this.needsRekey = false
    this.usersToAdd.clear()
    this.givenUp = false
    this.notBefore = 0
  }
}
