// Converts the encryption state that version 0.1 or 0.2 wrote to a store. No other code reads that
// old format.
//
// Those versions kept whole MLS groups in the table `keys`, in the format of another library. The
// conversion drops the groups, and the device joins them again. Everything else is gathered in one
// row, which the encryption module imports when it first runs (clients/e2ee/src/migration/browser.rs).

import { unqueuePut } from '../backup/queue.js'
import { fromHex, type ConversationId, type Peer } from '../ids.js'
import { ALL_KEYS, type Tables } from '../tables.js'
import type { OldDevice, OldKeys, OldTrust } from './formats.js'

/** An Ed25519 key in PKCS #8 ends with its seed (RFC 8410, 7). */
const SEED_BYTES = 32

interface StoredGroup {
  id: ConversationId
  signer?: { signKey: Uint8Array; publicKey: Uint8Array }
  note?: {
    standing: 'unknown' | 'open' | 'outside' | 'inside'
    sealedFrom?: number
    heard?: number
    knownKeys?: string[]
    peer?: Peer
  }
}

interface StoredContact {
  user: string
  publicKey?: string
  privateKey?: string
  changedAt?: number
  outdated?: boolean
  /** The device keys that version 0.1 verified. */
  keys: string[]
  published?: ListedDevice[]
  signedOut?: ListedDevice[]
}

interface ListedDevice {
  device: string
  key: string
  identity?: { publicKey: string }
}

/**
 * Converts a store of version 0.1 or 0.2. This must run once, before anything reads that store's
 * `keys` and `contacts` tables.
 */
export async function convertOldKeys(tx: Tables, me: string): Promise<void> {
  const old: OldKeys = {
    trust: { signer: undefined, contacts: [], approved: [], warnings: [] },
    conversations: [],
  }
  await tx.keys.forEach(ALL_KEYS, (row) => convertGroup(tx, row as StoredGroup, old))
  for (const row of await tx.contacts.getAll())
    await convertContact(tx, row as unknown as StoredContact, me, old.trust)
  // Remove identities from the key backup's upload queue. The module now tracks by itself which
  // identities the backup lacks.
  for (const { id } of await tx.backupQueue.getAll({ from: 'put ', to: 'put!' }))
    if (!id.startsWith('m/')) await unqueuePut(tx, id)
  // Drop the stored requests for encryption of conversations that are already encrypted. Most of
  // those requests were fulfilled long ago, and the module would mistake them for new ones.
  const granted = new Set(old.conversations.map(([id]) => id))
  const requests = (await tx.meta.get('encryptionRequests')) ?? []
  await Promise.all([
    tx.meta.put(
      'encryptionRequests',
      requests.filter(({ id }) => !granted.has(id)),
    ),
    tx.meta.put('oldKeys', old),
    tx.meta.put('hasEncrypted', old.conversations.length > 0),
    tx.meta.delete('approval'),
  ])
}

async function convertGroup(tx: Tables, { id, signer, note }: StoredGroup, old: OldKeys) {
  if (signer)
    old.trust.signer = { seed: signer.signKey.slice(-SEED_BYTES), public: signer.publicKey }
  const { standing, sealedFrom = 0, heard = 0, knownKeys = [], peer } = note ?? {}
  const isEncrypted =
    standing === 'inside' || standing === 'outside' || sealedFrom > 0 || knownKeys.length > 0
  if (!isEncrypted && standing !== 'open') return tx.keys.delete(id)
  const state = isEncrypted ? 'outside' : 'plaintext'
  await tx.keys.put({ id, state, encryptedFrom: sealedFrom, members: [] })
  if (!isEncrypted) return
  const row = await tx.conversations.get(id)
  old.conversations.push([
    id,
    { peer: peer ?? row?.peer, encryptedFrom: sealedFrom, processedSeq: heard, knownKeys },
  ])
  old.trust.warnings.push(...((row?.unapprovedDevices ?? []) as OldDevice[]))
}

async function convertContact(tx: Tables, stored: StoredContact, me: string, trust: OldTrust) {
  const { user, publicKey = '', privateKey = '', changedAt = 0 } = stored
  const outdated = stored.outdated === true || stored.keys.length > 0
  trust.contacts.push({
    user,
    publicKey: fromHex(publicKey),
    privateKey: fromHex(privateKey),
    changedAt,
    outdated,
  })
  const approved = [...(stored.signedOut ?? []), ...(stored.published ?? [])].filter(
    ({ identity }) => identity?.publicKey === publicKey,
  )
  trust.approved.push(...approved.map(({ device, key }) => ({ user, device, key })))
  if (!publicKey && !outdated) return tx.contacts.delete(user)
  const names = approved.map(({ device, key }) => `${device}/${key}`)
  await tx.contacts.put({ user, isOwn: user === me, approved: names })
}
