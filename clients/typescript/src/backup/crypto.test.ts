// Tests of the recovery key and the encryption of entries.

import { createDecipheriv, hkdfSync } from 'node:crypto'
import { expect, test } from 'vitest'
import { deriveKeys, EntryCipher, formatSecret } from './crypto.js'

const BYTES = Uint8Array.from({ length: 20 }, (_, at) => at)
const KEY = '000G-40R4-0M30-E209-185G-R38E-1W81-24GK'

test('the test vector holds, however the key is typed', async () => {
  expect(formatSecret(BYTES)).toBe(KEY)
  for (const typed of [KEY, ' oOog 40r4 0m30e209-i85g-r38e-Lw81-24gk\n'])
    expect((await deriveKeys(typed)).keyId).toBe('d332595e910e1b80d2eef3da7a169ec1')
  for (const typed of ['', KEY.slice(1), `${KEY}0`, KEY.replace('G', 'U')])
    await expect(deriveKeys(typed)).rejects.toMatchObject({ field: 'recoveryKey' })
})

test('an entry has the documented format, and is bound to its user and id', async () => {
  const keys = await deriveKeys(KEY)
  const anna = await EntryCipher.create(keys, 'anna')
  const data = await anna.encrypt('v/ben', Uint8Array.of(1, 2, 3))
  const bytes = Buffer.from(data, 'base64')
  const decipher = createDecipheriv(
    'aes-256-gcm',
    Buffer.from(hkdfSync('sha256', BYTES, '', 'synod key backup v1 encryption', 32)),
    bytes.subarray(0, 12),
  )
  decipher.setAAD(Buffer.from('anna\0v/ben')).setAuthTag(bytes.subarray(-16))
  expect([...decipher.update(bytes.subarray(12, -16)), ...decipher.final()]).toEqual([1, 2, 3])
  await expect(anna.decrypt('v/eve', data)).rejects.toThrow()
  await expect((await EntryCipher.create(keys, 'eve')).decrypt('v/ben', data)).rejects.toThrow()
})
