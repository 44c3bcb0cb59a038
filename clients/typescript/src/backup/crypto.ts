// The secrets that a user types, the keys derived from them, and the encryption of backup entries
// (docs/reference/end-to-end-encryption.md, Key backup and Cross-signing).

import { hkdf } from '@noble/hashes/hkdf.js'
import { sha256 } from '@noble/hashes/sha2.js'
import { invalid } from '../errors.js'
import { toHex } from '../ids.js'
import { requireWebCrypto } from '../runtime.js'

/** Crockford's base32. */
const ALPHABET = '0123456789ABCDEFGHJKMNPQRSTVWXYZ'
/** A group of four characters. */
const GROUP_BITS = 20
const NONCE_BYTES = 12
const utf8 = new TextEncoder()

/** A kind of secret. `field` names it in errors, and `label` separates its derived keys from those of other kinds. */
interface SecretKind {
  field: string
  bytes: number
  label: string
}

export const RECOVERY_KEY: SecretKind = {
  field: 'recoveryKey',
  bytes: 20,
  label: 'synod key backup v1',
}
export const APPROVAL_CODE: SecretKind = {
  field: 'code',
  bytes: 15,
  label: 'synod device approval v1',
}

/** What a device stores of a recovery key. `key` is the AES-256-GCM key. */
export interface BackupKeys {
  keyId: string
  key: Uint8Array
}

export function generateSecret({ bytes }: SecretKind): string {
  requireWebCrypto()
  return formatSecret(crypto.getRandomValues(new Uint8Array(bytes)))
}

export function formatSecret(bytes: Uint8Array): string {
  const bits = Array.from(bytes, (byte) => byte.toString(2).padStart(8, '0')).join('')
  return bits
    .replace(/.{5}/g, (digit) => ALPHABET[parseInt(digit, 2)]!)
    .match(/.{4}/g)!
    .join('-')
}

function parseSecret(text: string, { field, bytes }: SecretKind): Uint8Array<ArrayBuffer> {
  const digits = String(text)
    .replace(/[\s-]/g, '')
    .toUpperCase()
    .replaceAll('O', '0')
    .replace(/[IL]/g, '1')
  const groups = (bytes * 8) / GROUP_BITS
  if (digits.length !== groups * 4 || /[^0-9A-HJKMNP-TV-Z]/.test(digits))
    throw invalid(field, `must be ${groups} groups of 4 letters and digits`)
  const bits = Array.from(digits, (digit) =>
    ALPHABET.indexOf(digit).toString(2).padStart(5, '0'),
  ).join('')
  return Uint8Array.from(bits.match(/.{8}/g)!, (byte) => parseInt(byte, 2))
}

/** Rejects with `invalid_request` if the text is not a secret of this kind. */
export async function deriveKeys(text: string, kind = RECOVERY_KEY): Promise<BackupKeys> {
  requireWebCrypto()
  return { keyId: toHex(derive(text, kind, 'id')), key: derive(text, kind, 'encryption') }
}

/** Returns the public id of an approval code. Throws `invalid_request` if the text is not one. */
export function approvalIdOf(code: string): string {
  return toHex(derive(code, APPROVAL_CODE, 'id'))
}

function derive(text: string, kind: SecretKind, purpose: 'id' | 'encryption'): Uint8Array {
  return hkdf(
    sha256,
    parseSecret(text, kind),
    undefined,
    utf8.encode(`${kind.label} ${purpose}`),
    purpose === 'id' ? 16 : 32,
  )
}

/** Encrypts and decrypts one user's entries. Each is bound to its id, so a node cannot move it. */
export class EntryCipher {
  private constructor(
    private readonly key: CryptoKey,
    private readonly user: string,
  ) {}

  static async create({ key }: BackupKeys, user: string): Promise<EntryCipher> {
    return new EntryCipher(
      await crypto.subtle.importKey('raw', key.slice(), 'AES-GCM', false, ['encrypt', 'decrypt']),
      user,
    )
  }

  #parameters(id: string, iv: Uint8Array<ArrayBuffer>): AesGcmParams {
    return { name: 'AES-GCM', iv, additionalData: utf8.encode(`${this.user}\0${id}`) }
  }

  /** Returns the nonce, the ciphertext and the tag, in base64. */
  async encrypt(id: string, plaintext: Uint8Array): Promise<string> {
    const nonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES))
    const ciphertext = new Uint8Array(
      await crypto.subtle.encrypt(this.#parameters(id, nonce), this.key, plaintext.slice()),
    )
    return btoa(Array.from([...nonce, ...ciphertext], (byte) => String.fromCharCode(byte)).join(''))
  }

  /** Rejects if the entry is damaged. */
  async decrypt(id: string, data: string): Promise<Uint8Array> {
    const bytes = Uint8Array.from(atob(data), (letter) => letter.charCodeAt(0))
    return new Uint8Array(
      await crypto.subtle.decrypt(
        this.#parameters(id, bytes.slice(0, NONCE_BYTES)),
        this.key,
        bytes.slice(NONCE_BYTES),
      ),
    )
  }
}
