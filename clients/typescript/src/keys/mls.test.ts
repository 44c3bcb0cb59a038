// Tests of the ts-mls wrapper alone. The browser tests cover interoperability with Rust devices.

import { expect, test } from 'vitest'
import { toHex } from '../ids.js'
import * as mls from './mls.js'
import { suite } from './suite.js'

const ID = '0a'.repeat(16)
const NOW = Date.now()

test('a new member accepts a tree with a leaf unmerged at only some ancestors', async () => {
  const packages = await Promise.all(
    ['anna', 'ben', 'cleo', 'dan', 'eve', 'fay', 'gus'].map(async (user, at) => {
      return mls.newPackage(
        { user, device: at.toString(16).padStart(16, '0') },
        await mls.newSigner(),
        NOW,
      )
    }),
  )
  const [anna, , , , , , gus] = packages as [
    mls.OwnKeyPackage,
    mls.OwnKeyPackage,
    mls.OwnKeyPackage,
    mls.OwnKeyPackage,
    mls.OwnKeyPackage,
    mls.OwnKeyPackage,
    mls.OwnKeyPackage,
  ]
  const offers = (await Promise.all(
    packages.map(({ bytes }) => mls.verifyPackage(bytes, NOW)),
  )) as mls.VerifiedPackage[]
  const groups: (mls.Group | undefined)[] = [await mls.create(ID, anna)]
  /** One member commits, and all others process the commit or join. */
  const change = async (by: number, gone: number[], newcomers: number[]) => {
    const { next, commit } = await mls.prepareCommit(
      groups[by]!,
      gone,
      newcomers.map((at) => offers[at]!),
    )
    for (const [at, group] of groups.entries())
      if (at !== by && group) groups[at] = await mls.processCommit(group, commit.commit)
    for (const at of newcomers) groups[at] = await mls.join(ID, commit.welcome, [packages[at]!])
    groups[by] = next
    return commit
  }
  await change(0, [], [1, 2, 3, 4])
  await change(0, [3], [])
  await change(0, [], [5]) // At the leaf that was Dan's, unmerged above it.
  const { groupInfo } = await change(4, [], []) // Eve's half and the root are new; the node below it still has the leaf unmerged.
  const { next, commit } = await mls.joinByExternalCommit(ID, groupInfo, gus)
  for (const group of groups) {
    const followed = group && (await mls.processCommit(group, commit.commit))
    if (followed)
      expect(followed.keySchedule.epochAuthenticator).toEqual(next.keySchedule.epochAuthenticator)
  }
  expect(groups.map((group) => group !== undefined)).toEqual([true, true, true, false, true, true])
})

test('key derivation matches test case 1 of RFC 5869', async () => {
  const counting = (first: number, length: number) =>
    Uint8Array.from({ length }, (_, at) => first + at)
  const secret = await suite.kdf.extract(counting(0, 13), new Uint8Array(22).fill(0x0b))
  expect(toHex(await suite.kdf.expand(secret, counting(0xf0, 10), 42))).toBe(
    '3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf34007208d5b887185865',
  )
})

test('a message names its signer in present and past epochs, and one signed with another key is rejected', async () => {
  const anna = { user: 'anna', device: '1'.repeat(16) }
  const ben = { user: 'ben', device: '2'.repeat(16) }
  const annas = await mls.newPackage(anna, await mls.newSigner(), NOW)
  const bens = await mls.newPackage(ben, await mls.newSigner(), NOW)
  const { next: reader, commit } = await mls.prepareCommit(
    await mls.create(ID, annas),
    [],
    [(await mls.verifyPackage(bens.bytes, NOW))!],
  )
  const writer = (await mls.join(ID, commit.welcome, [bens]))!
  const encrypt = async (group: mls.Group) =>
    (await mls.encrypt(group, Uint8Array.of(1), Uint8Array.of(2))).bytes
  const forged = await encrypt({ ...writer, signaturePrivateKey: reader.signaturePrivateKey })
  for (const group of [reader, (await mls.prepareCommit(reader, [1], [])).next]) {
    expect((await mls.open(group, await encrypt(writer))).sender).toMatchObject(ben)
    await expect(mls.open(group, forged)).rejects.toThrow('Signature invalid')
  }
})
