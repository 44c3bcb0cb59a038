// The only supported cipher suite, the mandatory one of RFC 9420, built on WebCrypto. The library's
// own factory would bundle all other suites. The module must load without `crypto`, because a device
// that has no keys still follows a conversation's handshakes.

import { Aes128Gcm, CipherSuite, DhkemX25519HkdfSha256, HkdfSha256 } from '@hpke/core'
import { expand, extract } from '@noble/hashes/hkdf.js'
import { hmac } from '@noble/hashes/hmac.js'
import { sha256 } from '@noble/hashes/sha2.js'
import type { CiphersuiteImpl } from 'ts-mls'
import { makeGenericHpke } from 'ts-mls/crypto/implementation/hpke.js'
import { checkWelcomeInfo } from './limits.js'

export const CIPHER_SUITE = 'MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519'
const HASH_BYTES = 32
/**
 * The external public key has a length prefix (RFC 9420, 12.4.3.2), which the library omits when
 * both encoding and decoding.
 */
const KEY_BYTES = 32

const copy = (bytes: Uint8Array): Uint8Array<ArrayBuffer> => bytes.slice()

async function aes(
  key: Uint8Array,
  nonce: Uint8Array,
  aad: Uint8Array,
  bytes: Uint8Array,
  operation: 'encrypt' | 'decrypt',
): Promise<Uint8Array> {
  const cryptoKey = await crypto.subtle.importKey('raw', copy(key), 'AES-GCM', false, [operation])
  return new Uint8Array(
    await crypto.subtle[operation](
      { name: 'AES-GCM', iv: copy(nonce), additionalData: copy(aad) },
      cryptoKey,
      copy(bytes),
    ),
  )
}

const HASHES_PER_TASK = 512
let hashCount = 0

/** Lets the event loop run while a large tree is hashed. It waits for WebCrypto, because hidden tabs throttle timers. */
async function paced(hash: Uint8Array): Promise<Uint8Array> {
  if (++hashCount % HASHES_PER_TASK === 0)
    await crypto.subtle.generateKey({ name: 'AES-GCM', length: 128 }, false, ['encrypt'])
  return hash
}

/** Imported public keys. A leaf keeps the same unchanged array from one group state to the next. */
const verifyKeys = new WeakMap<Uint8Array, CryptoKey>()

async function importVerifyKey(key: Uint8Array): Promise<CryptoKey> {
  const imported =
    verifyKeys.get(key) ??
    (await crypto.subtle.importKey('raw', copy(key), 'Ed25519', false, ['verify']))
  verifyKeys.set(key, imported)
  return imported
}

// The patch makes this function synchronous: many bundlers reject a top-level `await`.
const hpke = makeGenericHpke(
  { kem: 'DHKEM-X25519-HKDF-SHA256', kdf: 'HKDF-SHA256', aead: 'AES128GCM' },
  {
    encrypt: (key, nonce, aad, plain) => aes(key, nonce, aad, plain, 'encrypt'),
    decrypt: (key, nonce, aad, ciphertext) => aes(key, nonce, aad, ciphertext, 'decrypt'),
  },
  new CipherSuite({
    kem: new DhkemX25519HkdfSha256(),
    kdf: new HkdfSha256(),
    aead: new Aes128Gcm(),
  }),
) as unknown as CiphersuiteImpl['hpke']

export const suite: CiphersuiteImpl = {
  name: CIPHER_SUITE,
  hpke,
  // Tree validation and key derivation hash many small inputs, for which WebCrypto's call overhead dominates.
  hash: {
    digest: (data) => paced(sha256(data)),
    mac: async (key, data) => hmac(sha256, key, data),
    verifyMac: async (key, mac, data) => bytesEqual(hmac(sha256, key, data), mac),
  },
  kdf: {
    size: HASH_BYTES,
    extract: async (salt, secret) => extract(sha256, secret, salt),
    expand: (secret, info, length) => paced(expand(sha256, secret, info, length)),
  },
  signature: {
    sign: async (key, message) =>
      new Uint8Array(
        await crypto.subtle.sign(
          'Ed25519',
          await crypto.subtle.importKey('pkcs8', copy(key), 'Ed25519', false, ['sign']),
          copy(message),
        ),
      ),
    verify: async (key, message, signature) =>
      crypto.subtle.verify('Ed25519', await importVerifyKey(key), copy(signature), copy(message)),
    async keygen() {
      const pair = (await crypto.subtle.generateKey('Ed25519', true, [
        'sign',
        'verify',
      ])) as CryptoKeyPair
      const [publicKey, signKey] = await Promise.all([
        crypto.subtle.exportKey('raw', pair.publicKey),
        crypto.subtle.exportKey('pkcs8', pair.privateKey),
      ])
      return { publicKey: new Uint8Array(publicKey), signKey: new Uint8Array(signKey) }
    },
  },
  rng: { randomBytes: (length) => crypto.getRandomValues(new Uint8Array(length)) },
}

/** Adds the length prefix. Use only to create a GroupInfo. */
export const groupInfoSuite: CiphersuiteImpl = {
  ...suite,
  hpke: {
    ...hpke,
    exportPublicKey: async (key) => Uint8Array.of(KEY_BYTES, ...(await hpke.exportPublicKey(key))),
  },
}

/** Strips the length prefix. Use only to join by external commit. */
export const externalJoinSuite: CiphersuiteImpl = {
  ...suite,
  hpke: {
    ...hpke,
    importPublicKey: (key) =>
      hpke.importPublicKey(
        key.length === KEY_BYTES + 1 && key[0] === KEY_BYTES ? key.slice(1) : key,
      ),
  },
}

/** Checks the limits on the encrypted GroupInfo before the library decodes it. Use only to join by a Welcome. */
export const welcomeSuite: CiphersuiteImpl = {
  ...suite,
  hpke: {
    ...hpke,
    async decryptAead(...args) {
      const groupInfo = await hpke.decryptAead(...args)
      checkWelcomeInfo(groupInfo)
      return groupInfo
    },
  },
}

export function bytesEqual(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && a.reduce((differ, byte, at) => differ | (byte ^ b[at]!), 0) === 0
}
