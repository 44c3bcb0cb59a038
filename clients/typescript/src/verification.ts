// Verified contacts (docs/reference/end-to-end-encryption.md, Verifying contacts). A verification
// belongs to a user, and holds the signature keys that a compared safety number covered.

import { contactEntryId, queuePut } from './backup/queue.js'
import { localProblem, SynodError } from './errors.js'
import { toHex, type ConversationId } from './ids.js'
import { devicesOf, type StoredGroup } from './keys/group-state.js'
import { safetyNumber, type DeviceKey } from './keys/identity.js'
import type { RunTransaction, Tables } from './tables.js'
import type { MemberVerification } from './types.js'

/** `keys` are in hexadecimal, and empty if the verification was removed. Of two versions, the later one counts. */
export interface Contact { user: string; keys: string[]; changedAt: number }

/** Returns the state of each user who has a device among `devices`, ordered by id. */
function memberStates(devices: DeviceKey[], contacts: Contact[]): MemberVerification[] {
  const verified = new Map(contacts.filter(({ keys }) => keys.length > 0).map(({ user, keys }) => [user, keys]))
  const members = new Map<string, MemberVerification>()
  for (const { user, device, key } of devices) {
    const keys = verified.get(user)
    const member = members.get(user) ?? { userId: user, state: keys ? 'verified' : 'unverified', devices: [] }
    if (keys && !keys.includes(toHex(key))) member.state = 'changed'
    member.devices.push(device)
    members.set(user, member)
  }
  return [...members.values()].sort((a, b) => (a.userId < b.userId ? -1 : 1))
}

/** Returns the verified users who have a device that is not verified. While there is one, nothing is encrypted. */
export function changedUsers(group: StoredGroup, contacts: Contact[]): string[] {
  if (contacts.length === 0) return []
  return memberStates(devicesOf(group), contacts).filter(({ state }) => state === 'changed').map(({ userId }) => userId)
}

/** Returns the safety number of two users in a group; undefined unless both have a device there. */
export async function pairSafetyNumber(group: StoredGroup | undefined, me: string, other: string): Promise<string | undefined> {
  const devices = devicesOf(group).filter(({ user }) => user === me || user === other)
  return devices.some(({ user }) => user === other) ? safetyNumber(devices) : undefined
}

/** Sets a conversation's `pausedBy`, after its devices or the contacts changed. */
export async function refreshPause(tx: Tables, group: StoredGroup): Promise<void> {
  const [row, contacts] = await Promise.all([tx.conversations.get(group.id), tx.contacts.getAll()])
  const users = changedUsers(group, contacts)
  if (!row || users.join(' ') === (row.pausedBy ?? []).join(' ')) return
  await tx.conversations.put({ ...row, pausedBy: users.length > 0 ? users : undefined })
}

/** Of the rows in `keys`, only those of groups have `note`, their metadata. */
async function allGroups(tx: Tables): Promise<StoredGroup[]> { return (await tx.keys.getAll()).filter((row) => 'note' in row) }

export async function refreshPauses(tx: Tables): Promise<void> { for (const group of await allGroups(tx)) await refreshPause(tx, group) }

async function saveContact(tx: Tables, user: string, keys: string[], now: number): Promise<void> {
  // The new version must win even if the old one came from a clock that is ahead.
  await tx.contacts.put({ user, keys, changedAt: Math.max(now, ((await tx.contacts.get(user))?.changedAt ?? 0) + 1) })
  await queuePut(tx, contactEntryId(user))
  await refreshPauses(tx)
}

const STALE_NUMBER = localProblem('safety_number_changed', 'This is not the current safety number. Compare the current one.')

/** The verifications in the store. Any tab may change them; the leader reads them with the outbox. */
export class ContactStore {
  constructor(private readonly run: RunTransaction) {}

  all(): Promise<Contact[]> { return this.run('read', (tx) => tx.contacts.getAll()) }

  #group(id: ConversationId): Promise<StoredGroup | undefined> {
    return this.run('read', (tx) => tx.keys.get(id) as Promise<StoredGroup | undefined>)
  }

  async safetyNumber(id: ConversationId, me: string, user: string): Promise<string | undefined> {
    return pairSafetyNumber(await this.#group(id), me, user)
  }

  /** Returns the other users who have a device in the conversation. */
  async members(id: ConversationId, me: string): Promise<MemberVerification[]> {
    return memberStates(devicesOf(await this.#group(id)).filter(({ user }) => user !== me), await this.all())
  }

  /** Verifies the devices that `compared` covers. A device that joins during the call stays unverified. */
  async verify(id: ConversationId, me: string, user: string, compared: string, now: number): Promise<void> {
    const group = await this.#group(id)
    const current = await pairSafetyNumber(group, me, user)
    if (current?.replaceAll(' ', '') !== compared.replace(/\s/g, '')) throw new SynodError(STALE_NUMBER)
    const keysIn = (row: StoredGroup | undefined) => devicesOf(row).filter((device) => device.user === user).map(({ key }) => toHex(key))
    await this.run('durable', async (tx) => {
      // Another conversation may still have a device that was verified earlier, and must not pause.
      const inUse = new Set((await allGroups(tx)).flatMap(keysIn))
      const earlier = (await tx.contacts.get(user))?.keys.filter((key) => inUse.has(key)) ?? []
      await saveContact(tx, user, [...new Set([...earlier, ...keysIn(group)])], now)
    })
  }

  unverify(user: string, now: number): Promise<void> { return this.run('durable', (tx) => saveContact(tx, user, [], now)) }
}
