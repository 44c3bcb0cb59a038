// The recovery key, the keys derived from it, and the encryption of backup entries
// (docs/reference/end-to-end-encryption.md, Key backup).

import { invalid } from '../errors.js'
import { toHex } from '../ids.js'
import { requireWebCrypto } from '../runtime.js'

/** Crockford's base32. */
const ALPHABET = '0123456789ABCDEFGHJKMNPQRSTVWXYZ'
const RECOVERY_KEY_BYTES = 20
const NONCE_BYTES = 12
const utf8 = new TextEncoder()

/** What a device stores of a recovery key. `key` is the AES-256-GCM key. */
export interface BackupKeys { keyId: string; key: Uint8Array }

export function generateRecoveryKey(): string {
  requireWebCrypto()
  return formatRecoveryKey(crypto.getRandomValues(new Uint8Array(RECOVERY_KEY_BYTES)))
}

export function formatRecoveryKey(bytes: Uint8Array): string {
  const bits = Array.from(bytes, (byte) => byte.toString(2).padStart(8, '0')).join('')
  return bits.replace(/.{5}/g, (digit) => ALPHABET[parseInt(digit, 2)]!).match(/.{4}/g)!.join('-')
}

function parseRecoveryKey(text: string): Uint8Array<ArrayBuffer> {
  const digits = String(text).replace(/[\s-]/g, '').toUpperCase().replaceAll('O', '0').replace(/[IL]/g, '1')
  if (!/^[0-9A-HJKMNP-TV-Z]{32}$/.test(digits)) throw invalid('recoveryKey', 'must be 8 groups of 4 letters and digits')
  const bits = Array.from(digits, (digit) => ALPHABET.indexOf(digit).toString(2).padStart(5, '0')).join('')
  return Uint8Array.from(bits.match(/.{8}/g)!, (byte) => parseInt(byte, 2))
}

/** Rejects with `invalid_request` if the text is not a recovery key. */
export async function deriveKeys(recoveryKey: string): Promise<BackupKeys> {
  requireWebCrypto()
  const secret = await crypto.subtle.importKey('raw', parseRecoveryKey(recoveryKey), 'HKDF', false, ['deriveBits'])
  const derive = async (purpose: string, bytes: number) => {
    const hkdf = { name: 'HKDF', hash: 'SHA-256', salt: new Uint8Array(), info: utf8.encode(`synod key backup v1 ${purpose}`) }
    return new Uint8Array(await crypto.subtle.deriveBits(hkdf, secret, bytes * 8))
  }
  return { keyId: toHex(await derive('id', 16)), key: await derive('encryption', 32) }
}

/** Encrypts and decrypts one user's entries. Each is bound to its id, so a node cannot move it. */
export class EntryCipher {
  private constructor(private readonly key: CryptoKey, private readonly user: string) {}

  static async create({ key }: BackupKeys, user: string): Promise<EntryCipher> {
    return new EntryCipher(await crypto.subtle.importKey('raw', key.slice(), 'AES-GCM', false, ['encrypt', 'decrypt']), user)
  }

  #parameters(id: string, iv: Uint8Array<ArrayBuffer>): AesGcmParams {
    return { name: 'AES-GCM', iv, additionalData: utf8.encode(`${this.user}\0${id}`) }
  }

  /** Returns the nonce, the ciphertext and the tag, in base64. */
  async encrypt(id: string, plaintext: Uint8Array): Promise<string> {
    const nonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES))
    const ciphertext = new Uint8Array(await crypto.subtle.encrypt(this.#parameters(id, nonce), this.key, plaintext.slice()))
    return btoa(Array.from([...nonce, ...ciphertext], (byte) => String.fromCharCode(byte)).join(''))
  }

  /** Rejects if the entry is damaged. */
  async decrypt(id: string, data: string): Promise<Uint8Array> {
    const bytes = Uint8Array.from(atob(data), (letter) => letter.charCodeAt(0))
    return new Uint8Array(await crypto.subtle.decrypt(this.#parameters(id, bytes.slice(0, NONCE_BYTES)), this.key, bytes.slice(NONCE_BYTES)))
  }
}
