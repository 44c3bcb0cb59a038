// Attachment encryption. Each file has its own key, carried in the URI fragment inside the
// encrypted message.
//
// A file is a series of AES-256-GCM segments (the STREAM construction), so that neither side holds
// more than a segment in memory. See docs/reference/files.md, Encrypted files.

import { localProblem, SynodError } from '../errors.js'
import { fromHex, toHex } from '../ids.js'

const KEY_BYTES = 32
const TAG_BYTES = 16
/** The size of each encrypted segment but the last. */
export const SEGMENT_BYTES = 1 << 20
const PLAINTEXT_BYTES = SEGMENT_BYTES - TAG_BYTES

/** A sequence of bytes that can be read in parts, such as a `Blob`. */
export interface ByteSource {
  size: number
  slice(from: number, to: number): Blob | Promise<Blob>
}

/** Generates a key for one file, in hexadecimal. */
export function generateFileKey(): string {
  return toHex(crypto.getRandomValues(new Uint8Array(KEY_BYTES)))
}

/** Returns the size of the largest file whose ciphertext has at most `bytes` bytes. */
export function plaintextSize(bytes: number): number {
  return (
    Math.floor(bytes / SEGMENT_BYTES) * PLAINTEXT_BYTES +
    Math.max(0, (bytes % SEGMENT_BYTES) - TAG_BYTES)
  )
}

/**
 * Returns a source that encrypts the parts of a file as they are read. The ciphertext is the same
 * every time, so an interrupted upload can resume.
 */
export function encryptFile(file: Blob, key: string): ByteSource {
  const count = Math.max(1, Math.ceil(file.size / PLAINTEXT_BYTES))
  return {
    size: file.size + count * TAG_BYTES,
    async slice(from, to) {
      const first = Math.floor(from / SEGMENT_BYTES)
      const segments: ArrayBuffer[] = []
      for (let index = first; index < count && index * SEGMENT_BYTES < to; index += 1) {
        const plaintext = await file
          .slice(index * PLAINTEXT_BYTES, (index + 1) * PLAINTEXT_BYTES)
          .arrayBuffer()
        segments.push(
          await crypto.subtle.encrypt(
            algorithm(index, index === count - 1),
            await importKey(key),
            plaintext,
          ),
        )
      }
      return new Blob(segments).slice(from - first * SEGMENT_BYTES, to - first * SEGMENT_BYTES)
    },
  }
}

/** Decrypts one segment. Rejects with `damaged_file` if the key, the bytes or the position is wrong. */
export async function decryptSegment(
  segment: Blob,
  key: string,
  index: number,
  isLast: boolean,
): Promise<Blob> {
  const ciphertext = await segment.arrayBuffer()
  try {
    return new Blob([
      await crypto.subtle.decrypt(algorithm(index, isLast), await importKey(key), ciphertext),
    ])
  } catch (cause) {
    throw new SynodError(localProblem('damaged_file', 'The file cannot be decrypted.'), { cause })
  }
}

function importKey(key: string): Promise<CryptoKey> {
  return crypto.subtle.importKey('raw', fromHex(key), 'AES-GCM', false, ['encrypt', 'decrypt'])
}

/**
 * Returns the AES-GCM parameters for a segment. Each key encrypts only one file, so the segment's
 * position is enough to make the nonce unique.
 */
function algorithm(index: number, isLast: boolean): AesGcmParams {
  const iv = new Uint8Array(12)
  new DataView(iv.buffer).setUint32(7, index)
  iv[11] = isLast ? 0 : 1
  return { name: 'AES-GCM', iv }
}
