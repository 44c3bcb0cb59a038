// Tests of attachment encryption. `files/files.test.ts` covers decryption of whole files.

import { createDecipheriv } from 'node:crypto'
import { expect, test } from 'vitest'
import {
  decryptSegment,
  encryptFile,
  generateFileKey,
  plaintextSize,
  SEGMENT_BYTES,
} from './file.js'

const bytes = async (blob: Blob | Promise<Blob>) => Buffer.from(await (await blob).arrayBuffer())
const file = new Blob([Buffer.alloc(SEGMENT_BYTES + 100, 'the plan')])
const key = generateFileKey()

test('any range of the ciphertext is the same whenever it is read, and depends on the key', async () => {
  const whole = await bytes(encryptFile(file, key).slice(0, Infinity))
  expect(whole.length).toBe(encryptFile(file, key).size)
  const from = SEGMENT_BYTES - 20
  const to = SEGMENT_BYTES + 20
  expect(await bytes(encryptFile(file, key).slice(from, to))).toEqual(whole.subarray(from, to))
  expect(await bytes(encryptFile(file, generateFileKey()).slice(from, to))).not.toEqual(
    whole.subarray(from, to),
  )
})

test('segments have the documented nonces', async () => {
  for (const [index, nonce] of ['000000000000000000000001', '000000000000000000000100'].entries()) {
    const segment = await bytes(
      encryptFile(file, key).slice(index * SEGMENT_BYTES, (index + 1) * SEGMENT_BYTES),
    )
    const decipher = createDecipheriv(
      'aes-256-gcm',
      Buffer.from(key, 'hex'),
      Buffer.from(nonce, 'hex'),
    ).setAuthTag(segment.subarray(-16))
    expect(
      Buffer.concat([decipher.update(segment.subarray(0, -16)), decipher.final()]).toString(
        'utf8',
        0,
        8,
      ),
    ).toBe('the plan')
  }
})

test('a moved segment, a truncated file and a malformed key are detected', async () => {
  const first = await encryptFile(file, key).slice(0, SEGMENT_BYTES)
  await decryptSegment(first, key, 0, false)
  for (const [tried, index, isLast] of [
    [key, 1, false],
    [key, 0, true],
    ['zz', 0, false],
  ] as const) {
    await expect(decryptSegment(first, tried, index, isLast)).rejects.toMatchObject({
      code: 'damaged_file',
    })
  }
})

test.each([100, SEGMENT_BYTES, SEGMENT_BYTES + 5, 2 * SEGMENT_BYTES + 17])(
  'the largest file for a limit of %i bytes just fits',
  (limit) => {
    const sizeOf = (size: number) => encryptFile({ size } as Blob, key).size
    expect(sizeOf(plaintextSize(limit))).toBeLessThanOrEqual(limit)
    expect(sizeOf(plaintextSize(limit) + 1)).toBeGreaterThan(limit)
  },
)
