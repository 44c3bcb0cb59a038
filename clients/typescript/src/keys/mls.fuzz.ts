// Fuzz targets for the MLS input of a device. A seed fixes the structure of an input; its keys are random.

import assert from 'node:assert/strict'
import { encodeMlsMessage, type KeyPackage, type Proposal } from 'ts-mls'
import type { Random } from '../fuzz/random.js'
import type { FuzzTarget } from '../fuzz/runner.js'
import type { EncryptedPayload, EncryptionStatus } from '../records.js'
import {
  add,
  Attacker,
  blanks,
  decodePackage,
  EMPTY,
  externalInit,
  leafOf,
  parent,
  remove,
  type TreeNode,
} from './attacker.js'
import { ATTACKS, handshake, inCommit, inMessage, invite, times, type Script } from './attacks.js'
import { directCluster, runUntilIdle, TestDevice } from './fake-cluster.js'
import { LEAVES_MAX } from './limits.js'
import * as mls from './mls.js'

const ATTACKER = { user: 'ben', device: 'b'.repeat(16) }

/** A device of Anna's, and Ben, who attacks it through a node that checks nothing. */
export async function newScene() {
  const log = await directCluster()
  const victim = new TestDevice(log, 'anna', 'a'.repeat(16))
  await victim.request()
  const victimPackage = decodePackage([...log.packages.values()][0]!)
  const mallory = new Attacker(
    log.id,
    await mls.newPackage(ATTACKER, await mls.newSigner(), log.now),
  )
  log.respond(ATTACKER, { kind: 'publish', package: mallory.own.bytes })
  const send = (sealed: EncryptedPayload) =>
    log.append(ATTACKER.user, ATTACKER.device, {
      id: `hostile ${log.messages.length}`,
      conversation: log.id,
      peer: log.peer,
      order: 0,
      place: 0,
      text: '',
      replyTo: 0,
      files: [],
      at: 0,
      tried: true,
      sealed,
    })
  return { log, victim, victimPackage, mallory, send }
}

interface Input {
  name?: string
  shown?: EncryptionStatus
  entries: EncryptedPayload[]
  published?: Uint8Array[]
}

/** The scene of the input that was generated last. */
let scene: Awaited<ReturnType<typeof newScene>>

/** Whatever the input, the victim must end up with keys and send its next message encrypted. */
async function run({ entries, shown, published = [] }: Input): Promise<void> {
  const { log, victim, send } = scene
  for (const [at, bytes] of published.entries())
    log.respond({ ...ATTACKER, device: String(at).repeat(16) }, { kind: 'publish', package: bytes })
  for (const entry of entries) assert.equal(typeof send(entry), 'number')
  await victim.receive()
  if (shown) assert.equal(victim.known.get(entries.length)?.encryption, shown)
  victim.enqueue('still here')
  await runUntilIdle(victim)
  assert.equal(victim.texts.at(-1), 'still here')
  assert.ok(log.messages.every(({ sealed }) => sealed))
}

let attackCount = 0

export const knownAttacks: FuzzTarget<Input> = {
  async generate() {
    const { name, shown, script } = ATTACKS[attackCount++ % ATTACKS.length]!
    scene = await newScene()
    return { name, shown, entries: await script(scene.mallory, scene.victimPackage) }
  },
  run,
}

const index = (random: Random) =>
  random.oneIn(4)
    ? random.pick([LEAVES_MAX - 1, LEAVES_MAX, 2 ** 30, 2 ** 31, 2 ** 32 - 1])
    : random.below(5)
const key = (random: Random) =>
  random.pick([
    EMPTY,
    new Uint8Array(32),
    random.bytes(31),
    random.bytes(33),
    scene.victimPackage.leafNode.hpkePublicKey,
    scene.mallory.own.open.initKey,
  ])
const extensions = (random: Random) =>
  Array(random.pick([1, 1, 2, 65])).fill({
    extensionType: random.pick([1, 2, 3, 4, 5, 10, 0xff00]),
    extensionData: random.bytes(random.pick([0, 3, 1024])),
  })

function keyPackage(random: Random, device = ATTACKER.device): Promise<KeyPackage> {
  const { capabilities } = scene.mallory.own.open.leafNode
  const credential = {
    credentialType: 'basic' as const,
    identity: new TextEncoder().encode(`${ATTACKER.user}/${device}`),
  }
  const leaf = random.oneIn(2)
    ? {}
    : random.pick<Partial<KeyPackage['leafNode']>>([
        { hpkePublicKey: key(random) },
        { signaturePublicKey: key(random) },
        { extensions: extensions(random) },
        { credential: { ...credential, identity: random.bytes(random.pick([0, 1500, 3000])) } },
        { credential: { credentialType: 'x509', certificates: [] } },
        {
          capabilities: {
            ...capabilities,
            credentials: Array(random.pick([0, 64, 65])).fill('basic'),
          },
        },
        { lifetime: { notBefore: 0n, notAfter: random.pick([0n, 2n ** 64n - 1n]) } },
      ])
  return scene.mallory.keyPackage(
    { credential, ...leaf },
    random.pick([{}, {}, {}, { initKey: key(random) }, { extensions: extensions(random) }]),
  )
}

const hostileTree =
  (random: Random): Script =>
  async (mallory, victim) => {
    const tree: TreeNode[] = [mallory.leaf]
    const parentOrBlank = async () =>
      random.oneIn(4) ? parent(await times(random.below(3), () => index(random))) : undefined
    for (let leaves = random.below(4); leaves > 0; leaves--) {
      tree.push(await parentOrBlank())
      tree.push(
        random.oneIn(3)
          ? await mallory.committerLeaf(tree.length / 2)
          : leafOf(await keyPackage(random)),
      )
      if (random.oneIn(3)) tree.push(...blanks(random.pick([1, 2, 2, 6, 60, 8 * LEAVES_MAX])))
    }
    if (!random.oneIn(4)) tree.push(await parentOrBlank(), leafOf(victim))
    const context = random.oneIn(4)
      ? random.pick([
          { extensions: extensions(random) },
          { epoch: random.pick([0n, 2n ** 53n - 1n, 2n ** 64n - 1n]) },
          { groupId: key(random) },
        ])
      : {}
    return [
      handshake(
        0,
        await mallory.group(
          tree,
          random.oneIn(3) ? undefined : victim,
          context,
          random.oneIn(6) ? index(random) : 0,
        ),
      ),
    ]
  }

const hostileCommit = (random: Random): Script => {
  const isPrivate = random.oneIn(6)
  const isExternal = random.oneIn(3)
  return (isPrivate ? inMessage : inCommit)(async (mallory, group) => {
    const proposal = async (): Promise<Proposal> => {
      if (!random.oneIn(6))
        return isExternal || random.oneIn(3) ? remove(index(random)) : add(await keyPackage(random))
      return random.pick<Proposal>([
        externalInit(),
        {
          proposalType: 'group_context_extensions',
          groupContextExtensions: { extensions: extensions(random) },
        },
      ])
    }
    const proposals = [
      ...(isExternal ? [externalInit()] : []),
      ...(await times(random.pick([0, 1, 1, 2, 8]), proposal)),
    ]
    const sender = isExternal
      ? { senderType: 'new_member_commit' as const }
      : { senderType: 'member' as const, leafIndex: random.oneIn(6) ? index(random) : 0 }
    return mallory.commit(group, proposals, {
      sender,
      isPrivate,
      pathNodes: random.pick([0, 1, 1, 2, 12]),
    })
  })
}

/** Commits that are valid in all but the leaves that they add. */
const hostileHistory =
  (random: Random): Script =>
  async (mallory, victim) => {
    const invited = await invite(mallory, victim)
    const entries = [invited.first]
    let { group } = invited
    for (let commits = 1 + random.below(3); commits > 0; commits--) {
      const offers = await times(random.below(3), async () => ({
        ...ATTACKER,
        key: EMPTY,
        open: await keyPackage(random),
      }))
      const made = await mls
        .prepareCommit(group, random.oneIn(3) ? [1 + random.below(2)] : [], offers)
        .catch(() => undefined)
      if (!made) continue
      entries.push(handshake(entries.length, made.commit))
      group = made.next
    }
    return entries
  }

const hostileMessage = (random: Random): Script =>
  inMessage((mallory, group) => mallory.message(group, index(random), index(random)))

export const signedInput: FuzzTarget<Input> = {
  async generate(random) {
    scene = await newScene()
    const script = random.pick([
      hostileTree,
      hostileTree,
      hostileCommit,
      hostileHistory,
      hostileMessage,
    ])(random)
    const entries = await script(scene.mallory, scene.victimPackage)
    const packages = await times(random.below(4), (at) => keyPackage(random, String(at).repeat(16)))
    const damage = (bytes: Uint8Array) => (random.oneIn(8) ? random.mutate(bytes) : bytes)
    const last = entries.at(-1)!
    last.message &&= damage(last.message)
    if (last.handshake)
      for (const part of ['commit', 'welcome', 'groupInfo'] as const)
        last.handshake[part] = damage(last.handshake[part])
    return {
      entries,
      published: packages.map((item) =>
        damage(
          encodeMlsMessage({ version: 'mls10', wireformat: 'mls_key_package', keyPackage: item }),
        ),
      ),
    }
  },
  run,
}
