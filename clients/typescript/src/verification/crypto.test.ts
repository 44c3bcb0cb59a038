// Tests of the formats of cross-signing, with the vectors of docs/reference/end-to-end-encryption.md.

import { fromBinary, toBinary } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { APPROVAL_CODE, approvalIdOf, generateSecret } from '../backup/crypto.js'
import { CrossSigningSchema } from '../generated/frames_pb.js'
import { toHex } from '../ids.js'
import {
  CREATED_AT_LIMIT,
  decodeCrossSigning,
  decryptGrants,
  encodeCrossSigning,
  encryptGrant,
  generateIdentity,
  safetyNumber,
  type IdentityKeyPair,
} from './crypto.js'

const DEVICE = { user: 'anna', device: '0000000000000001', key: new Uint8Array(32).fill(2) }
const sign = (identity: IdentityKeyPair) =>
  encodeCrossSigning(DEVICE, { identity, approvalId: '', grants: [] })

test('the test vectors hold', async () => {
  expect(
    safetyNumber(
      { user: 'ben', publicKey: '02'.repeat(32) },
      { user: 'anna', publicKey: '01'.repeat(32) },
    ),
  ).toBe('48715 97706 33830 78534 42766 80101 16690 46013 49036 24888 64306 35911')
  expect(approvalIdOf('000G-40R4-0M30-E209-185G-R38E')).toBe('f4b9d8d04fd2069f32fdece97d571631')
  const { signature } = fromBinary(
    CrossSigningSchema,
    await sign({ publicKey: '', privateKey: '01'.repeat(32), createdAt: 1000 }),
  )
  expect(toHex(signature)).toMatch(/^5bc8f0e33bdd3223c473f50e257208c1/)
})

test('a signature approves one key of one device, for one identity', async () => {
  const identity = await generateIdentity(1000)
  const bytes = await sign(identity)
  expect((await decodeCrossSigning(DEVICE, bytes)).identity).toEqual({
    publicKey: identity.publicKey,
    createdAt: 1000,
  })
  for (const other of [
    { user: 'ben' },
    { device: '0000000000000002' },
    { key: new Uint8Array(32) },
  ]) {
    expect((await decodeCrossSigning({ ...DEVICE, ...other }, bytes)).identity).toBeUndefined()
  }
  const forgeries = [
    toBinary(CrossSigningSchema, { ...fromBinary(CrossSigningSchema, bytes), createdAt: 1001n }),
    await sign({ ...(await generateIdentity(1000)), publicKey: identity.publicKey }),
    await sign({ ...identity, createdAt: CREATED_AT_LIMIT }),
    ...Array.from(bytes, (_, length) => bytes.slice(0, length)),
  ]
  for (const forged of forgeries)
    expect((await decodeCrossSigning(DEVICE, forged)).identity).toBeUndefined()
})

test('a grant opens only with its code, and for its user', async () => {
  const identity = await generateIdentity(1000)
  const code = generateSecret(APPROVAL_CODE)
  const grants = ['', 'AAAA', await encryptGrant('anna', code, identity)]
  expect(await decryptGrants('anna', code, grants)).toEqual(identity)
  expect(await decryptGrants('ben', code, grants)).toBeUndefined()
  expect(await decryptGrants('anna', generateSecret(APPROVAL_CODE), grants)).toBeUndefined()
})
