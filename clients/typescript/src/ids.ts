// Message and conversation ids. A conversation id is derived from names (docs/reference/protocol.md, Ids), so
// client and server compute it independently.

import { sha256 } from '@noble/hashes/sha2.js'
import { invalid } from './errors.js'
import { nonSecretRandomBytes } from './runtime.js'

/** 32 lowercase hexadecimal digits. */
export type ConversationId = string

/** The other side of a conversation. `name` is the id of a user or of a group. */
export interface Peer {
  kind: 'direct' | 'group'
  name: string
}

/** Names the direct conversation with a user. */
export function direct(userId: string): Peer {
  return { kind: 'direct', name: userId }
}

/** Names the conversation of a group or channel. */
export function group(groupId: string): Peer {
  return { kind: 'group', name: groupId }
}

/** Whether `id` can be the id of a user or group: 1 to 255 printable ASCII characters without spaces. */
export function isValidId(id: unknown): boolean {
  return typeof id === 'string' && /^(?!\.\.?$)[!-~]{1,255}$/.test(id)
}

export function checkName(field: string, name: unknown): void {
  if (!isValidId(name))
    throw invalid(field, 'must be 1 to 255 printable ASCII characters without spaces')
}

/** Returns a plain copy of a caller's peer, which can be stored. */
export function checkPeer(peer: Peer): Peer {
  if (peer?.kind !== 'direct' && peer?.kind !== 'group')
    throw invalid('peer', 'must be direct(userId) or group(groupId)')
  checkName('peer.name', peer.name)
  return { kind: peer.kind, name: peer.name }
}

const SLOTS = 16384
const utf8 = new TextEncoder()

export function toHex(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join('')
}

/** @internal */
export function fromHex(text: string): Uint8Array<ArrayBuffer> {
  return Uint8Array.from(text.match(/../g) ?? [], (pair) => parseInt(pair, 16))
}

/**
 * Generates the id of a message or operation. All attempts to send it reuse this id. The id is a
 * UUIDv7 (RFC 9562) without dashes.
 *
 * Because an id starts with a timestamp, ids arrive at the nodes in ascending order, which saves
 * the nodes a lookup for duplicates. Ids need not be secret, because an id is only meaningful
 * together with its authenticated user.
 */
export function generateId(): string {
  const id = nonSecretRandomBytes(16)
  const time = Date.now()
  for (let byte = 0; byte < 6; byte++) id[byte] = Math.floor(time / 2 ** (8 * (5 - byte)))
  id[6] = 0x70 | (id[6]! & 0x0f)
  id[8] = 0x80 | (id[8]! & 0x3f)
  return toHex(id)
}

/**
 * The first 6 bytes of the SHA-256 of a message id, big-endian (docs/reference/protocol.md, Sender order).
 */
export function fingerprint(messageId: string): number {
  return sha256(utf8.encode(messageId))
    .subarray(0, 6)
    .reduce((sum, byte) => sum * 256 + byte, 0)
}

/** Returns the id of the conversation between `me` and a user, or of a group. */
export function deriveConversationId(me: string, peer: Peer): ConversationId {
  if (peer.kind === 'direct') {
    const names = me <= peer.name ? [me, peer.name] : [peer.name, me]
    const hash = hashNames('synod/direct/1', names)
    return composeId(slot(hash), hash)
  }
  const slotHash = sha256(utf8.encode('synod/slot/1' + peer.name))
  return composeId(slot(slotHash), hashNames('synod/group/1', [peer.name]))
}

/**
 * @internal Derives the device id of an installation, for a user who signs in with a JWT from an
 * external issuer (docs/reference/authentication.md, Devices).
 *
 * Zero is not a valid device id, so a result of 0 is replaced by 1.
 */
export function deriveDeviceId(user: string, installationId: string): string {
  const hash = hashNames('synod/installation/1', [user, installationId])
  return toHex(hash.subarray(0, 8)).replace(/^0{16}$/, '0000000000000001')
}

/**
 * @internal Throws unless `id` is the id of the conversation between `user` and `peer`.
 *
 * A node sends both a conversation's id and the names of its participants. The client looks up the
 * encryption keys by the id, but shows the names. Without this check, a node could make any content
 * appear under the name of a verified contact.
 */
export function checkDerivedId(id: ConversationId, user: string, peer: Peer): void {
  if (id !== deriveConversationId(user, peer))
    throw new RangeError('a conversation id does not derive from its users or its group')
}

function slot(hash: Uint8Array): number {
  return ((hash[0]! << 8) | hash[1]!) % SLOTS
}

function composeId(slot: number, hash: Uint8Array): ConversationId {
  return toHex(Uint8Array.of(slot >> 8, slot & 255, ...hash.subarray(2, 16)))
}

/**
 * Hashes the names, each with a length prefix, so that two different lists never have the same
 * encoding.
 */
function hashNames(domain: string, names: string[]): Uint8Array {
  const parts = [...utf8.encode(domain)]
  for (const name of names) {
    const bytes = utf8.encode(name)
    parts.push(0, 0, 0, 0, 0, 0, 0, bytes.length, ...bytes) // A name has at most 255 bytes.
  }
  return sha256(Uint8Array.from(parts))
}
