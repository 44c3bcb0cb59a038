// Decides, without IO, which devices are approved and which conversations may send
// (docs/reference/end-to-end-encryption.md, Verifying contacts).
//
// A device trusts its own user's identity key, and the keys whose safety number the user has
// compared. Another device is approved if the trusted key of its user has signed it.

import { toHex } from '../ids.js'
import { devicesOf, type StoredGroup } from '../keys/group-state.js'
import type { DeviceKey } from '../keys/identity.js'
import type { UnapprovedDevice } from '../records.js'
import type { MemberVerification } from '../types.js'
import { isLater, type IdentityKey, type IdentityKeyPair } from './crypto.js'

/** A device that has published a key package. `key` is its signature key, and `identity` has signed it. */
export interface PublishedDevice {
  device: string
  key: string
  identity?: IdentityKey | undefined
}

/** What this device knows about a user's identity, including its own user's. Persisted; keys are in hexadecimal. */
export interface Contact {
  user: string
  /** The trusted identity key. Absent if the verification was removed. */
  publicKey?: string | undefined
  /** Only of the own user. */
  privateKey?: string | undefined
  /** When the verification was made or removed, or the own key created. Of two versions, the later one counts. */
  changedAt: number
  /** The user has had another identity since the verification. */
  outdated?: boolean | undefined
  /** The device keys that version 0.1 verified. Later versions leave it empty. */
  keys: string[]
  /** The user's devices, as the cluster last listed them. Not backed up. */
  published?: PublishedDevice[] | undefined
  /** The approved devices that the cluster no longer lists, oldest first. They may still have leaves. Not backed up. */
  signedOut?: PublishedDevice[] | undefined
}

export function isOutdated({ outdated, keys }: Contact): boolean {
  return outdated === true || keys.length > 0
}

/** Whether the row has a key or an outdated verification, and not just the time of its removal. */
export function hasVerification(contact: Contact): boolean {
  return contact.publicKey !== undefined || isOutdated(contact)
}

export function keyPairOf(own: Contact | undefined): IdentityKeyPair | undefined {
  return own?.publicKey && own.privateKey
    ? { publicKey: own.publicKey, privateKey: own.privateKey, createdAt: own.changedAt }
    : undefined
}

/** Returns the latest identity among a user's devices. */
export function currentIdentity(devices: PublishedDevice[] = []): IdentityKey | undefined {
  return devices
    .flatMap(({ identity }) => identity ?? [])
    .sort((a, b) => (isLater(a, b) ? -1 : 1))[0]
}

/** Returns the own user's key pair, unless another device has published a later identity. */
export function currentKeyPair(own: Contact | undefined): IdentityKeyPair | undefined {
  const pair = keyPairOf(own)
  const current = currentIdentity(own?.published)
  return pair && current && isLater(current, pair) ? undefined : pair
}

export function isSameDevice(a: PublishedDevice, b: PublishedDevice): boolean {
  return a.device === b.device && a.key === b.key
}

/** A snapshot of the stored contacts. */
export class Trust {
  readonly #own: Contact | undefined
  /** Includes the outdated verifications. */
  readonly #verified: Map<string, Contact>

  /** `ownKey` returns this device's signature key, once it has one. */
  constructor(
    private readonly me: string,
    contacts: Contact[],
    private readonly ownKey: () => Uint8Array | undefined,
  ) {
    this.#own = contacts.find(({ user }) => user === me)
    this.#verified = new Map(
      contacts
        .filter((contact) => contact.user !== me && hasVerification(contact))
        .map((contact) => [contact.user, contact]),
    )
  }

  /** Whether the device is this one, or the trusted key of its user has signed it. */
  isApproved(device: UnapprovedDevice): boolean {
    const ownKey = device.user === this.me && this.ownKey()
    if (ownKey && device.key === toHex(ownKey)) return true
    const {
      publicKey,
      published = [],
      signedOut = [],
    } = (device.user === this.me ? this.#own : this.#verified.get(device.user)) ?? {}
    return (
      publicKey !== undefined &&
      [...published, ...signedOut].some(
        (known) => isSameDevice(known, device) && known.identity?.publicKey === publicKey,
      )
    )
  }

  /** Returns the users whose devices need approval in a conversation: its verified users and, if there is one, this user. */
  checkedUsers(group: StoredGroup): string[] {
    if (this.#verified.size === 0 || !group.note.knownKeys) return []
    const users = new Set([...group.note.members, ...devicesOf(group).map(({ user }) => user)])
    const verified = [...users].filter((user) => this.#verified.has(user))
    return verified.length > 0 ? [...verified, this.me] : []
  }

  /** Returns the other devices in a conversation that need approval and lack it. */
  unapprovedLeaves(group: StoredGroup): UnapprovedDevice[] {
    const users = new Set(this.checkedUsers(group))
    if (users.size === 0) return []
    return devicesOf(group)
      .filter(({ user }) => users.has(user))
      .map(withHexKey)
      .filter((device) => !this.isApproved(device))
  }

  /** Returns the sender of a message if it needs approval and lacks it. It may have a leaf only in an earlier epoch. */
  unapprovedSender(group: StoredGroup, sender: DeviceKey): UnapprovedDevice | undefined {
    const isChecked =
      sender.user === this.me
        ? this.checkedUsers(group).length > 0
        : this.#verified.has(sender.user)
    return isChecked && !this.isApproved(withHexKey(sender)) ? withHexKey(sender) : undefined
  }

  /** Returns the users because of whom nothing may be encrypted, ordered by id. */
  pausedBy(group: StoredGroup): string[] {
    const outdated = this.checkedUsers(group).filter((user) => this.#isOutdated(user))
    return [
      ...new Set([...outdated, ...this.unapprovedLeaves(group).map(({ user }) => user)]),
    ].sort()
  }

  /** Returns the state of each other user who has a device in a conversation or is a verified member, ordered by id. */
  members(group: StoredGroup): MemberVerification[] {
    const devices = new Map<string, string[]>(this.checkedUsers(group).map((user) => [user, []]))
    for (const { user, device } of devicesOf(group))
      devices.set(user, [...(devices.get(user) ?? []), device])
    devices.delete(this.me)
    const paused = new Set(this.pausedBy(group))
    const stateOf = (user: string): MemberVerification['state'] => {
      if (!this.#verified.has(user)) return 'unverified'
      if (this.#isOutdated(user)) return 'changed'
      return paused.has(user) ? 'unapproved' : 'verified'
    }
    return [...devices.keys()]
      .sort()
      .map((userId) => ({ userId, state: stateOf(userId), devices: devices.get(userId)! }))
  }

  #isOutdated(user: string): boolean {
    const contact = this.#verified.get(user)
    return contact !== undefined && isOutdated(contact)
  }
}

function withHexKey({ user, device, key }: DeviceKey): UnapprovedDevice {
  return { user, device, key: toHex(key) }
}
