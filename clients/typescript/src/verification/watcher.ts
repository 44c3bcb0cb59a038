// Watches the MLS groups of the leader tab for unapproved devices, without IO. It looks after every
// handshake and message, because a device can join, write and leave within one batch, whose states
// in between are never stored.

import type { ConversationId } from '../ids.js'
import type { StoredGroup } from '../keys/group-state.js'
import type { DeviceKey } from '../keys/identity.js'
import type { UnapprovedDevice } from '../records.js'
import { isSameDevice, Trust, type Contact, type PublishedDevice } from './trust.js'

export class DeviceWatcher {
  #trust: Trust
  #contactsJson = '[]'
  /** The unapproved leaves of each conversation that has any. */
  readonly #unapproved = new Map<ConversationId, UnapprovedDevice[]>()
  #seen = new Map<ConversationId, UnapprovedDevice[]>()

  constructor(
    private readonly me: string,
    private readonly ownKey: () => Uint8Array | undefined,
  ) {
    this.#trust = new Trust(me, [], ownKey)
  }

  get trust(): Trust {
    return this.#trust
  }

  /** Returns whether the contacts changed. The caller then passes every group to `onTree`. */
  setContacts(contacts: Contact[]): boolean {
    const json = JSON.stringify(contacts)
    if (json === this.#contactsJson) return false
    this.#contactsJson = json
    this.#trust = new Trust(this.me, contacts, this.ownKey)
    return true
  }

  onTree(group: StoredGroup): void {
    const leaves = this.#trust.unapprovedLeaves(group)
    const { members } = group.note
    const hasLeft = members.length > 0 && !members.includes(this.me)
    if (leaves.length > 0 && !hasLeft) this.#unapproved.set(group.id, leaves)
    else this.#unapproved.delete(group.id)
  }

  onHandshake(group: StoredGroup): void {
    this.#record(group.id, this.#trust.unapprovedLeaves(group))
  }

  onMessage(group: StoredGroup, sender: DeviceKey): void {
    const device = this.#trust.unapprovedSender(group, sender)
    if (device) this.#record(group.id, [device])
  }

  #record(id: ConversationId, devices: UnapprovedDevice[]): void {
    if (devices.length === 0) return
    const all = [...(this.#seen.get(id) ?? []), ...devices]
    this.#seen.set(id, [
      ...new Map(all.map((item) => [`${item.user} ${item.device} ${item.key}`, item])).values(),
    ])
  }

  /** Returns the unapproved devices that were seen since the last call, to be persisted. */
  takeSeen(): Map<ConversationId, UnapprovedDevice[]> {
    const seen = this.#seen
    this.#seen = new Map()
    return seen
  }

  /** Returns the users who have an unapproved leaf. */
  unapprovedUsers(): Set<string> {
    return new Set([...this.#unapproved.values()].flat().map(({ user }) => user))
  }

  /** Returns the conversations in which `user` has an unapproved leaf that is not among `published`. */
  withSignedOutLeaves(user: string, published: PublishedDevice[]): ConversationId[] {
    const isSignedOut = (leaf: UnapprovedDevice) =>
      leaf.user === user && !published.some((device) => isSameDevice(device, leaf))
    return [...this.#unapproved].filter(([, leaves]) => leaves.some(isSignedOut)).map(([id]) => id)
  }
}
