// Asks the cluster whether a conversation is encrypted, before this device first writes to it.
//
// An honest node would refuse plaintext in an encrypted conversation, but by then the node has seen
// the text. So the device asks first. The check needs no keys, so plaintext conversations work
// without the encryption module.

import type { ConversationId, Peer } from '../ids.js'
import type { KeyResponse } from './requests.js'

const BACKOFF_INITIAL_MS = 100
const BACKOFF_MS_MAX = 5_000
/**
 * The delay before a check that the cluster refused is repeated. The user may not be allowed to see
 * the conversation now, but can be added to it later without any notification.
 */
const REFUSED_RETRY_DELAY_MS = 60_000

interface Check {
  peer: Peer
  /** When the next request is due. Infinity while a request is in flight. */
  dueAt: number
  failures: number
  isRefused: boolean
}

export class PlaintextChecks {
  readonly #checks = new Map<ConversationId, Check>()

  /**
   * Sets the conversations to check: those whose outgoing messages are waiting to learn whether the
   * conversation is encrypted.
   */
  setWanted(wanted: Map<ConversationId, Peer>): void {
    for (const id of this.#checks.keys()) if (!wanted.has(id)) this.#checks.delete(id)
    for (const [id, peer] of wanted)
      if (!this.#checks.has(id))
        this.#checks.set(id, { peer, dueAt: 0, failures: 0, isRefused: false })
  }

  /**
   * Whether this device is still waiting for the cluster to say if the conversation is encrypted.
   * False if the cluster has refused the check.
   */
  isUndecided(id: ConversationId): boolean {
    return this.#checks.get(id)?.isRefused === false
  }

  /** Returns the conversations to ask about now. */
  takeDue(now: number, countMax: number): ConversationId[] {
    const due = [...this.#checks].filter(([, { dueAt }]) => dueAt <= now).slice(0, countMax)
    for (const [, check] of due) check.dueAt = Infinity
    return due.map(([id]) => id)
  }

  /** Returns the earliest time after `now` at which a request is due. */
  wakeAt(now: number): number {
    const times = [...this.#checks.values()].map(({ dueAt }) => dueAt)
    return Math.min(Infinity, ...times.filter((at) => at > now))
  }

  /**
   * Handles the response to a check. If the response says whether the conversation is encrypted,
   * returns the conversation's peer. Otherwise schedules a retry.
   */
  onResponse(id: ConversationId, { kind }: KeyResponse, now: number): Peer | undefined {
    const check = this.#checks.get(id)
    if (!check || kind === 'encrypted' || kind === 'notEncrypted') {
      this.#checks.delete(id)
      return check?.peer
    }
    check.isRefused = kind === 'refused'
    const backoff = Math.min(BACKOFF_MS_MAX, BACKOFF_INITIAL_MS * 2 ** check.failures)
    check.dueAt = now + (check.isRefused ? REFUSED_RETRY_DELAY_MS : backoff)
    check.failures += 1
    return undefined
  }
}
