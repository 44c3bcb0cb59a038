// Tests of the ts-mls wrapper alone. The browser tests cover interoperability with Rust devices.

import { expect, test } from 'vitest'
import * as mls from './mls.js'

const ID = '0a'.repeat(16)
const NOW = Date.now()

test('a new member accepts a tree with a leaf unmerged at only some ancestors', async () => {
  const packages = await Promise.all(['anna', 'ben', 'cleo', 'dan', 'eve', 'fay', 'gus'].map(async (user, at) => {
    return mls.newPackage({ user, device: at.toString(16).padStart(16, '0') }, await mls.newSigner(), NOW)
  }))
  const [anna, , , , , , gus] = packages as [mls.OwnKeyPackage, mls.OwnKeyPackage, mls.OwnKeyPackage, mls.OwnKeyPackage, mls.OwnKeyPackage, mls.OwnKeyPackage, mls.OwnKeyPackage]
  const offers = (await Promise.all(packages.map(({ bytes }) => mls.verifyPackage(bytes, NOW)))) as mls.VerifiedPackage[]
  const groups: (mls.Group | undefined)[] = [await mls.create(ID, anna)]
  /** One member commits, and all others process the commit or join. */
  const change = async (by: number, gone: number[], newcomers: number[]) => {
    const { next, commit } = await mls.prepareCommit(groups[by]!, gone, newcomers.map((at) => offers[at]!))
    for (const [at, group] of groups.entries()) if (at !== by && group) groups[at] = await mls.processCommit(group, commit.commit)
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
    if (followed) expect(followed.keySchedule.epochAuthenticator).toEqual(next.keySchedule.epochAuthenticator)
  }
  expect(groups.map((group) => group !== undefined)).toEqual([true, true, true, false, true, true])
})
