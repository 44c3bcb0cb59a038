// Test support: known attacks on an MLS implementation, each as the first entries of a conversation's log.

import type { KeyPackage, RatchetTree } from 'ts-mls'
import type { EncryptedPayload, EncryptionStatus } from '../records.js'
import { add, blanks, externalInit, leafOf, parent, remove, type Attacker } from './attacker.js'
import { parseIdentity } from './identity.js'
import { LEAVES_MAX } from './limits.js'
import * as mls from './mls.js'

export type Script = (mallory: Attacker, victim: KeyPackage) => Promise<EncryptedPayload[]>
type Forge = (mallory: Attacker, group: mls.Group) => Promise<Uint8Array>
type Plant = (mallory: Attacker, victim: KeyPackage) => RatchetTree | Promise<RatchetTree>

export const handshake = (epoch: number, bundle: mls.CommitBundle): EncryptedPayload => ({
  epoch,
  handshake: { ...bundle, change: 0 },
})
export const times = <T>(count: number, make: (at: number) => T | Promise<T>) =>
  Promise.all(Array.from({ length: count }, (_, at) => make(at)))
const withBlankParents = (leaves: RatchetTree) =>
  leaves.flatMap((leaf) => [leaf, undefined]).slice(0, -1)

const inGroupInfo =
  (plant: Plant): Script =>
  async (mallory, victim) => [handshake(0, await mallory.group(await plant(mallory, victim)))]

/** A node sees only a valid GroupInfo. */
const inWelcome =
  (plant: Plant): Script =>
  async (mallory, victim) => {
    const { welcome } = await mallory.group(await plant(mallory, victim), victim)
    return [handshake(0, { ...(await mallory.group([mallory.leaf])), welcome })]
  }

export async function invite(
  mallory: Attacker,
  victim: KeyPackage,
): Promise<{ group: mls.Group; first: EncryptedPayload }> {
  const { credential, signaturePublicKey: key } = victim.leafNode
  const offer = {
    ...parseIdentity((credential as { identity: Uint8Array }).identity)!,
    key,
    open: victim,
  }
  const { next, commit } = await mls.prepareCommit(
    await mls.create(mallory.id, mallory.own),
    [],
    [offer],
  )
  return { group: next, first: handshake(0, { ...commit, commit: new Uint8Array() }) }
}

export const inCommit =
  (forge: Forge): Script =>
  async (mallory, victim) => {
    const { group, first } = await invite(mallory, victim)
    return [
      first,
      handshake(1, {
        ...(await mls.prepareCommit(group, [], [])).commit,
        commit: await forge(mallory, group),
      }),
    ]
  }

export const inMessage =
  (forge: Forge): Script =>
  async (mallory, victim) => {
    const { group, first } = await invite(mallory, victim)
    return [first, { epoch: 1, message: await forge(mallory, group) }]
  }

const unmergedOutside: Plant = (mallory, victim) => [mallory.leaf, parent([2]), leafOf(victim)]
const wide =
  (leaves: number): Plant =>
  (mallory, victim) => [mallory.leaf, ...blanks(2 * leaves - 3), leafOf(victim)]
const nested: Plant = (mallory) => [mallory.nestedLeaf(3_000)]

/** `shown` is what the victim makes of the last entry. */
export const ATTACKS: { name: string; shown: EncryptionStatus; script: Script }[] = [
  {
    name: 'an unmerged leaf outside the tree',
    shown: 'invalid',
    script: inGroupInfo(unmergedOutside),
  },
  {
    name: 'an unmerged leaf outside the tree of a Welcome',
    shown: 'beginning',
    script: inWelcome(unmergedOutside),
  },
  { name: 'a huge blank tree', shown: 'invalid', script: inGroupInfo(wide(150_000)) },
  { name: 'a huge blank tree in a Welcome', shown: 'beginning', script: inWelcome(wide(150_000)) },
  { name: 'nested trees', shown: 'invalid', script: inGroupInfo(nested) },
  { name: 'nested trees in a Welcome', shown: 'beginning', script: inWelcome(nested) },
  {
    name: 'the widest valid tree',
    shown: 'beginning',
    script: async (mallory, victim) => [
      handshake(0, await mallory.group(await wide(LEAVES_MAX)(mallory, victim), victim)),
    ],
  },
  {
    name: 'many leaves below one parent',
    shown: 'invalid',
    script: inGroupInfo(async (mallory) =>
      withBlankParents(await times(1024, (at) => mallory.committerLeaf(at))).with(
        1023,
        parent(await times(500, (at) => 2 * at)),
      ),
    ),
  },
  {
    name: "the victim's key outside a leaf's key field",
    shown: 'beginning',
    script: inGroupInfo(async (mallory, { leafNode }) => {
      const decoy = await mallory.keyPackage({
        credential: { credentialType: 'basic', identity: leafNode.signaturePublicKey },
      })
      return [mallory.leaf, undefined, leafOf(decoy)]
    }),
  },
  {
    name: 'an external commit that removes a leaf outside the tree',
    shown: 'invalid',
    script: inCommit((mallory, group) =>
      mallory.commit(group, [externalInit(), remove(2)], {
        sender: { senderType: 'new_member_commit' },
      }),
    ),
  },
  {
    name: 'two invalid additions',
    shown: 'invalid',
    script: inCommit(async (mallory, group) =>
      mallory.commit(
        group,
        await times(2, async () =>
          add({ ...(await mallory.keyPackage()), signature: new Uint8Array(64) }),
        ),
      ),
    ),
  },
  {
    name: 'many removals',
    shown: 'invalid',
    script: inCommit(async (mallory, group) =>
      mallory.commit(group, await times(LEAVES_MAX - 1, (at) => remove(at + 1))),
    ),
  },
  {
    name: 'an encrypted commit',
    shown: 'forged',
    script: inMessage((mallory, group) =>
      mallory.commit(group, [externalInit(), remove(2)], { isPrivate: true }),
    ),
  },
  {
    name: 'a sender outside the tree',
    shown: 'forged',
    script: inMessage((mallory, group) => mallory.message(group, 2 ** 32 - 1, 0)),
  },
  {
    name: 'the last generation',
    shown: 'forged',
    script: inMessage((mallory, group) => mallory.message(group, 0, 2 ** 32 - 1)),
  },
  {
    name: 'the most skipped generations',
    shown: 'forged',
    script: inMessage((mallory, group) => mallory.message(group, 0, 2000)),
  },
]
