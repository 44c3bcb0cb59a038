// Tests of attachment encryption.

import { expect, test } from 'vitest'
import { generateFileKey, encryptFile, decryptFile } from './file.js'

test('file encryption is deterministic per key and round-trips', async () => {
  const [file, key] = [new Blob(['the whole plan']), generateFileKey()]
  const bytes = async (blob: Blob) => new Uint8Array(await blob.arrayBuffer())
  const locked = await encryptFile(file, key)
  expect(await bytes(await encryptFile(file, key))).toEqual(await bytes(locked))
  expect(await bytes(await encryptFile(file, generateFileKey()))).not.toEqual(await bytes(locked))
  expect(await (await decryptFile(locked, `/v1.0/asset/0a#key=${key}`)).text()).toBe('the whole plan')
})
