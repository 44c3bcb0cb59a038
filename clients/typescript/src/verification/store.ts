// The transactions on identities and verifications. Any tab may run them; the leader reads the result
// with the outbox. Each also updates the warnings in the conversations that it affects.

import { APPROVAL_CODE, generateSecret } from '../backup/crypto.js'
import { contactEntryId, queuePut } from '../backup/queue.js'
import type { ConversationId } from '../ids.js'
import { MEMBERSHIP, type StoredGroup, type StoredIdentity } from '../keys/group-state.js'
import type { UnapprovedDevice } from '../records.js'
import { ALL_KEYS, type RunTransaction, type Tables } from '../tables.js'
import type { Verifications } from '../types.js'
import { GRANTS_MAX, isLater, type IdentityKeyPair } from './crypto.js'
import {
  currentIdentity,
  isOutdated,
  isSameDevice,
  hasVerification,
  Trust,
  type Contact,
  type PublishedDevice,
} from './trust.js'

const SIGNED_OUT_DEVICES_MAX = 64
const WARNINGS_PER_USER_MAX = 16

/** The identity, encrypted for the device that publishes `approvalId`. `data` is in base64. */
export interface Grant {
  approvalId: string
  data: string
}

/** The code with which this device can be approved, and its grants for the devices that it is approving. */
export interface Approval {
  code: string
  grants: Grant[]
}

/** What a user's key packages said. The last two fields are set only for the own user. */
export interface DeviceListing {
  user: string
  /** The contact's `changedAt` before the request. If it has changed since, the listing may predate that change. */
  asOf: number
  devices: PublishedDevice[]
  approvalIds?: string[]
  /** The identity that this device was granted, or has created as the user's first. */
  adopt?: IdentityKeyPair | undefined
}

/** Every write names the signed-in user `me`, and has no effect once that user has signed out. */
export class ContactStore {
  constructor(private readonly run: RunTransaction) {}

  get(user: string): Promise<Contact | undefined> {
    return this.run('read', (tx) => tx.contacts.get(user))
  }

  /** `approval` is undefined until this device has read its user's key packages. */
  snapshot(): Promise<{ contacts: Contact[]; approval: Approval | undefined }> {
    return this.run('read', async (tx) => ({
      contacts: await tx.contacts.getAll(),
      approval: await tx.meta.get('approval'),
    }))
  }

  own(me: string): Promise<{ own: Contact | undefined; approval: Approval | undefined }> {
    return this.run('read', async (tx) => ({
      own: await tx.contacts.get(me),
      approval: await tx.meta.get('approval'),
    }))
  }

  verifications(id: ConversationId): Promise<Omit<Verifications, 'loading'>> {
    return this.run('read', async (tx) => {
      const group = await groupOf(tx, id)
      if (group?.note[MEMBERSHIP] !== 'inside') return { members: [], verified: false }
      const trust = await loadTrust(tx)
      const members = trust.members(group)
      const hasWarning =
        trust.pausedBy(group).length > 0 ||
        (await tx.conversations.get(id))?.unapprovedDevices !== undefined
      return {
        members,
        verified:
          !hasWarning && members.length > 0 && members.every(({ state }) => state === 'verified'),
      }
    })
  }

  #write<T>(me: string, body: (tx: Tables) => Promise<T>): Promise<T | undefined> {
    return this.run('durable', async (tx) =>
      (await tx.meta.get('owner')) === me ? body(tx) : undefined,
    )
  }

  /** Stores the devices of this user or of a verified one. Returns whether anything changed. */
  async saveListing(me: string, listing: DeviceListing): Promise<boolean> {
    const { user, asOf, devices, approvalIds, adopt } = listing
    return (
      (await this.#write(me, async (tx) => {
        const old = (await tx.contacts.get(user)) ?? { user, changedAt: 0, keys: [] }
        if (old.changedAt !== asOf || (user !== me && !hasVerification(old))) return false
        const hasApprovalChanged =
          approvalIds !== undefined && (await updateApproval(tx, approvalIds))
        const contact = withDevices(old, devices)
        const current = currentIdentity(devices)
        if (user !== me && current && current.publicKey !== old.publicKey) contact.outdated = true
        if (!adopt && JSON.stringify(contact) === JSON.stringify(old)) return hasApprovalChanged
        await tx.contacts.put(contact)
        if (contact.outdated && !old.outdated) await queuePut(tx, contactEntryId(user))
        if (adopt) await adoptIdentity(tx, me, adopt)
        await refreshAllWarnings(tx)
        return true
      })) ?? false
    )
  }

  async setIdentity(me: string, identity: IdentityKeyPair): Promise<void> {
    await this.#write(me, async (tx) => {
      await adoptIdentity(tx, me, identity)
      await refreshAllWarnings(tx)
    })
  }

  async addGrant(me: string, grant: Grant): Promise<void> {
    await this.#write(me, async (tx) => {
      const { code, grants } = (await tx.meta.get('approval')) ?? newApproval()
      const others = grants.filter(({ approvalId }) => approvalId !== grant.approvalId)
      await tx.meta.put('approval', { code, grants: [...others, grant].slice(-GRANTS_MAX) })
    })
  }

  /** Verifies the current identity among `devices`. Without any, it removes the verification. */
  async setVerification(
    me: string,
    user: string,
    devices: PublishedDevice[],
    now: number,
  ): Promise<void> {
    await this.#write(me, async (tx) => {
      const old = await tx.contacts.get(user)
      // The new version must win even if the old one came from a clock that is ahead.
      const changedAt = Math.max(now, (old?.changedAt ?? 0) + 1)
      const publicKey = currentIdentity(devices)?.publicKey
      await tx.contacts.put(
        withDevices({ ...old, user, publicKey, changedAt, outdated: false, keys: [] }, devices),
      )
      await queuePut(tx, contactEntryId(user))
      await refreshAllWarnings(tx, user)
    })
  }

  /** Dismisses the warnings about those unapproved devices that have left the conversation. */
  async dismissWarnings(me: string, id: ConversationId): Promise<void> {
    await this.#write(me, async (tx) => {
      const row = await tx.conversations.get(id)
      const group = await groupOf(tx, id)
      if (row) await tx.conversations.put({ ...row, unapprovedDevices: undefined })
      if (group) await refreshWarnings(tx, group)
    })
  }
}

function withDevices(old: Contact, published: PublishedDevice[]): Contact {
  const isApproved = ({ identity }: PublishedDevice) =>
    identity !== undefined && identity.publicKey === old.publicKey
  const known = [...(old.signedOut ?? []), ...(old.published ?? [])].filter(isApproved)
  const signedOut = known.filter(
    (device) => !published.some((other) => isApproved(other) && isSameDevice(device, other)),
  )
  return { ...old, published, signedOut: signedOut.slice(-SIGNED_OUT_DEVICES_MAX) }
}

function newApproval(): Approval {
  return { code: generateSecret(APPROVAL_CODE), grants: [] }
}

/** Creates this device's code, or withdraws the grants that no device waits for. Returns whether it did. */
async function updateApproval(tx: Tables, awaitedIds: string[]): Promise<boolean> {
  const old = await tx.meta.get('approval')
  const approval = old
    ? { ...old, grants: old.grants.filter(({ approvalId }) => awaitedIds.includes(approvalId)) }
    : newApproval()
  if (old?.grants.length === approval.grants.length) return false
  await tx.meta.put('approval', approval)
  return true
}

async function adoptIdentity(
  tx: Tables,
  me: string,
  { publicKey, privateKey, createdAt }: IdentityKeyPair,
): Promise<void> {
  await tx.contacts.put({
    ...(await tx.contacts.get(me)),
    user: me,
    publicKey,
    privateKey,
    changedAt: createdAt,
    keys: [],
  })
  // The old code was on a screen, and whoever knows the code can give this device an identity.
  await tx.meta.put('approval', newApproval())
  await queuePut(tx, contactEntryId(me))
}

/** Whether `a` is the later version. A verification keeps its time when it becomes outdated. */
function replaces(a: Contact, b: Contact): boolean {
  if (a.changedAt === b.changedAt && a.publicKey === b.publicKey)
    return isOutdated(a) && !isOutdated(b)
  const version = ({ publicKey = '', changedAt }: Contact) => ({ publicKey, createdAt: changedAt })
  return isLater(version(a), version(b))
}

/** Keeps the later of the stored version and the key backup's, in both places. Returns whether the stored one changed. */
export async function mergeContact(tx: Tables, me: string, backedUp: Contact): Promise<boolean> {
  const stored = await tx.contacts.get(backedUp.user)
  if (backedUp.user === me && !backedUp.privateKey) return false
  if (stored && !replaces(backedUp, stored)) {
    // An entry of version 0.1 has no time, and an upload would not replace it.
    if (backedUp.changedAt > 0 && replaces(stored, backedUp))
      await queuePut(tx, contactEntryId(stored.user))
    return false
  }
  await tx.contacts.put({ ...backedUp, published: stored?.published, signedOut: stored?.signedOut })
  if (backedUp.user === me) await tx.meta.put('approval', newApproval())
  return true
}

async function loadTrust(tx: Tables): Promise<Trust> {
  const [me = '', contacts, device] = await Promise.all([
    tx.meta.get('owner'),
    tx.contacts.getAll(),
    tx.keys.get(''),
  ])
  return new Trust(me, contacts, () => (device as StoredIdentity | undefined)?.signer.publicKey)
}

function groupOf(tx: Tables, id: ConversationId): Promise<StoredGroup | undefined> {
  return tx.keys.get(id) as Promise<StoredGroup | undefined>
}

/** Updates a conversation's `pausedBy` and `unapprovedDevices` after its keys changed. `seen` may have left it again. */
export async function refreshWarnings(
  tx: Tables,
  group: StoredGroup,
  seen: UnapprovedDevice[] = [],
): Promise<void> {
  await updateWarnings(tx, await loadTrust(tx), group, (recorded) => [...recorded, ...seen])
}

/** Updates every conversation after a contact changed, and drops the earlier warnings about the user `dismissed`. */
export async function refreshAllWarnings(tx: Tables, dismissed?: string): Promise<void> {
  const me = await tx.meta.get('owner')
  if ((await tx.contacts.getAll()).every(({ user }) => user === me)) return // Nobody was ever verified.
  const trust = await loadTrust(tx)
  await tx.keys.forEach(ALL_KEYS, async (row) => {
    if ('note' in row && row.note.knownKeys)
      await updateWarnings(tx, trust, row, (recorded) =>
        recorded.filter(({ user }) => user !== dismissed),
      )
  })
}

async function updateWarnings(
  tx: Tables,
  trust: Trust,
  group: StoredGroup,
  modify: (recorded: UnapprovedDevice[]) => UnapprovedDevice[],
): Promise<void> {
  const row = await tx.conversations.get(group.id)
  if (!row) return
  const byUser = new Map<string, UnapprovedDevice[]>()
  for (const device of [...modify(row.unapprovedDevices ?? []), ...trust.unapprovedLeaves(group)]) {
    const kept = byUser.get(device.user) ?? []
    if (trust.isApproved(device) || kept.some((other) => isSameDevice(device, other))) continue
    // A node could fill the list with devices whose approval it withholds. No approval matches an empty key.
    const isFull = kept.length >= WARNINGS_PER_USER_MAX
    byUser.set(
      device.user,
      isFull ? [...kept.slice(0, -1), { ...device, key: '' }] : [...kept, device],
    )
  }
  const pausedBy = unlessEmpty(trust.pausedBy(group))
  const unapprovedDevices = unlessEmpty([...byUser.values()].flat())
  if (
    JSON.stringify([pausedBy, unapprovedDevices]) ===
    JSON.stringify([row.pausedBy, row.unapprovedDevices])
  )
    return
  await tx.conversations.put({ ...row, pausedBy, unapprovedDevices })
}

function unlessEmpty<T>(items: T[]): T[] | undefined {
  return items.length > 0 ? items : undefined
}
