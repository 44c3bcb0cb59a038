// Attachment encryption. Each file has its own key, carried in the URI fragment inside the
// encrypted message.

import { fromHex, toHex } from '../ids.js'

const KEY_BYTES = 32
/** Each key encrypts only one file, so a fixed nonce is safe. */
const NONCE = new Uint8Array(12)

/** Generates a key for one file, in hexadecimal. */
export function generateFileKey(): string { return toHex(crypto.getRandomValues(new Uint8Array(KEY_BYTES))) }

/** Encrypts a file deterministically, so that an interrupted upload can resume. */
export async function encryptFile(file: Blob, key: string): Promise<Blob> {
  const cryptoKey = await crypto.subtle.importKey('raw', fromHex(key), 'AES-GCM', false, ['encrypt'])
  return new Blob([await crypto.subtle.encrypt({ name: 'AES-GCM', iv: NONCE }, cryptoKey, await file.arrayBuffer())])
}

/** Decrypts a file if its URI has a key; otherwise returns it unchanged. */
export async function decryptFile(file: Blob, uri: string): Promise<Blob> {
  const metadata = new URLSearchParams(uri.split('#')[1] ?? '')
  const raw = metadata.get('key')
  if (!raw) return file
  const key = await crypto.subtle.importKey('raw', fromHex(raw), 'AES-GCM', false, ['decrypt'])
  return new Blob([await crypto.subtle.decrypt({ name: 'AES-GCM', iv: NONCE }, key, await file.arrayBuffer())])
}
