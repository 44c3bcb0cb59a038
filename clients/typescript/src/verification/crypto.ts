// The signatures, grants and safety numbers of cross-signing
// (docs/reference/end-to-end-encryption.md, Cross-signing). Keys are passed in hexadecimal.

import { create, fromBinary, toBinary } from '@bufbuild/protobuf'
import { base64Decode, base64Encode } from '@bufbuild/protobuf/wire'
import { sha512 } from '@noble/hashes/sha2.js'
import { concatBytes } from '@noble/hashes/utils.js'
import { APPROVAL_CODE, deriveKeys, EntryCipher } from '../backup/crypto.js'
import { BackedUpIdentitySchema, CrossSigningSchema } from '../generated/frames_pb.js'
import { fromHex, toHex } from '../ids.js'
import { encodeIdentity, type DeviceKey } from '../keys/identity.js'

export const IDENTITY_KEY_BYTES = 32
export const GRANTS_MAX = 4
/** `createdAt` stays below this, so that every client compares it exactly. */
export const CREATED_AT_LIMIT = 2 ** 52
/** Five-digit groups in a safety number. */
const DIGIT_GROUPS = 12
/** What precedes the seed in the PKCS #8 encoding of an Ed25519 key (RFC 8410, 7). */
const PKCS8_PREFIX = '302e020100300506032b657004220420'
const GRANT_ENTRY_ID = 'grant'

/** A user's identity key. `createdAt` is in milliseconds since the Unix epoch. */
export interface IdentityKey {
  publicKey: string
  createdAt: number
}
export interface IdentityKeyPair extends IdentityKey {
  privateKey: string
}

/** What a key package says about cross-signing. `grants` are in base64. */
export interface CrossSigning<Identity extends IdentityKey = IdentityKey> {
  /** The identity that approved the device. */
  identity?: Identity | undefined
  approvalId: string
  grants: string[]
}

/** Whether `a` replaces `b`. */
export function isLater(a: IdentityKey, b: IdentityKey): boolean {
  return a.createdAt === b.createdAt ? a.publicKey > b.publicKey : a.createdAt > b.createdAt
}

export async function generateIdentity(createdAt: number): Promise<IdentityKeyPair> {
  const pair = (await crypto.subtle.generateKey('Ed25519', true, [
    'sign',
    'verify',
  ])) as CryptoKeyPair
  const { x, d } = await crypto.subtle.exportKey('jwk', pair.privateKey)
  return { publicKey: toHex(base64Decode(x!)), privateKey: toHex(base64Decode(d!)), createdAt }
}

/** Returns the content of the key package extension of this device. */
export async function encodeCrossSigning(
  device: DeviceKey,
  { identity, approvalId, grants }: CrossSigning<IdentityKeyPair>,
): Promise<Uint8Array> {
  const message = create(CrossSigningSchema, {
    approvalId: fromHex(approvalId),
    grants: grants.map(base64Decode),
  })
  if (identity) {
    const key = await crypto.subtle.importKey(
      'pkcs8',
      fromHex(PKCS8_PREFIX + identity.privateKey),
      'Ed25519',
      false,
      ['sign'],
    )
    message.identityKey = fromHex(identity.publicKey)
    message.createdAt = BigInt(identity.createdAt)
    message.signature = new Uint8Array(
      await crypto.subtle.sign('Ed25519', key, signedContent(device, identity.createdAt)),
    )
  }
  return toBinary(CrossSigningSchema, message)
}

/** Reads the extension of `device`. The result has an identity only if that has signed the device. Never rejects. */
export async function decodeCrossSigning(
  device: DeviceKey,
  bytes: Uint8Array,
): Promise<CrossSigning> {
  try {
    const message = fromBinary(CrossSigningSchema, bytes)
    const unsigned = {
      approvalId: toHex(message.approvalId),
      grants: message.grants.slice(0, GRANTS_MAX).map((grant) => base64Encode(grant)),
    }
    const createdAt = Number(message.createdAt)
    if (message.identityKey.length !== IDENTITY_KEY_BYTES || createdAt >= CREATED_AT_LIMIT)
      return unsigned
    const key = await crypto.subtle.importKey(
      'raw',
      message.identityKey.slice(),
      'Ed25519',
      false,
      ['verify'],
    )
    const isSigned = await crypto.subtle.verify(
      'Ed25519',
      key,
      message.signature.slice(),
      signedContent(device, createdAt),
    )
    return isSigned
      ? { ...unsigned, identity: { publicKey: toHex(message.identityKey), createdAt } }
      : unsigned
  } catch {
    return { approvalId: '', grants: [] }
  }
}

/** Encrypts the identity of `user` for the device that shows `code`. */
export async function encryptGrant(
  user: string,
  code: string,
  { publicKey, privateKey, createdAt }: IdentityKeyPair,
): Promise<string> {
  const message = create(BackedUpIdentitySchema, {
    publicKey: fromHex(publicKey),
    privateKey: fromHex(privateKey),
    changedAt: BigInt(createdAt),
  })
  return (await grantCipher(user, code)).encrypt(
    GRANT_ENTRY_ID,
    toBinary(BackedUpIdentitySchema, message),
  )
}

/** Returns the identity in the first of `grants` that was made with `code`, if any. */
export async function decryptGrants(
  user: string,
  code: string,
  grants: string[],
): Promise<IdentityKeyPair | undefined> {
  const cipher = await grantCipher(user, code)
  for (const grant of grants) {
    const message = await cipher
      .decrypt(GRANT_ENTRY_ID, grant)
      .then((bytes) => fromBinary(BackedUpIdentitySchema, bytes))
      .catch(() => undefined)
    if (
      message?.publicKey.length !== IDENTITY_KEY_BYTES ||
      message.privateKey.length !== IDENTITY_KEY_BYTES
    )
      continue
    return {
      publicKey: toHex(message.publicKey),
      privateKey: toHex(message.privateKey),
      createdAt: Number(message.changedAt),
    }
  }
  return undefined
}

async function grantCipher(user: string, code: string): Promise<EntryCipher> {
  return EntryCipher.create(await deriveKeys(code, APPROVAL_CODE), user)
}

/** Returns twelve groups of five digits, whatever the order of the two users. */
export function safetyNumber(...users: { user: string; publicKey: string }[]): string {
  // User ids are ASCII, so this is their byte order.
  const parts = users
    .sort((a, b) => (a.user < b.user ? -1 : 1))
    .flatMap(({ user, publicKey }) => [user, fromHex(publicKey)])
  const digest = sha512(lengthPrefixed('synod safety number v2', ...parts))
  return Array.from({ length: DIGIT_GROUPS }, (_, at) => {
    const value = digest.subarray(at * 5, at * 5 + 5).reduce((sum, byte) => sum * 256 + byte, 0)
    return String(value % 100_000).padStart(5, '0')
  }).join(' ')
}

function signedContent(device: DeviceKey, createdAt: number): Uint8Array<ArrayBuffer> {
  return lengthPrefixed('synod device v1', encodeIdentity(device), device.key, uint64(createdAt))
}

function lengthPrefixed(...parts: (string | Uint8Array)[]): Uint8Array<ArrayBuffer> {
  const encoded = parts.map((part) =>
    typeof part === 'string' ? new TextEncoder().encode(part) : part,
  )
  return concatBytes(...encoded.flatMap((part) => [uint64(part.length), part])).slice()
}

function uint64(value: number): Uint8Array {
  return fromHex(value.toString(16).padStart(16, '0'))
}
