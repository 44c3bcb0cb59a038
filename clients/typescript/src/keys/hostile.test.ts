// Tests of a device whose MLS input comes from an attacker.

import { encodeMlsMessage, type Proposal } from 'ts-mls'
import { afterEach, expect, test, vi } from 'vitest'
import { localProblem } from '../errors.js'
import { fuzz } from '../fuzz/runner.js'
import { add, Attacker, blanks, leafOf, remove } from './attacker.js'
import { ATTACKS, handshake, invite } from './attacks.js'
import { runUntilIdle } from './fake-cluster.js'
import { MlsGroupState } from './group-state.js'
import { Keys, loadMls } from './index.js'
import { LEAVES_MAX, MlsLimitError } from './limits.js'
import { newScene } from './mls.fuzz.js'
import * as mls from './mls.js'
import { suite } from './suite.js'

const TARGETS = new URL('mls.fuzz.ts', import.meta.url)
const HOUR_MS = 3_600_000

afterEach(() => {
  vi.restoreAllMocks()
})

// The runner has its own limits.
test('a device survives the known attacks, and then sends encrypted', { timeout: 0 }, () =>
  fuzz(TARGETS, 'knownAttacks', { runs: ATTACKS.length, cpuMs: 10_000 }),
)
test('a device survives signed random input, and then sends encrypted', { timeout: 0 }, () =>
  fuzz(TARGETS, 'signedInput', { runs: 60 }),
)

test('verifying a tree takes a few hashes for each leaf', async () => {
  const { log, mallory, victimPackage } = await newScene()
  const [entry] = await ATTACKS.find(({ name }) => name === 'many leaves below one parent')!.script(
    mallory,
    victimPackage,
  )
  const digest = vi.spyOn(suite.hash, 'digest')
  await expect(
    mls.joinByExternalCommit(log.id, entry!.handshake!.groupInfo, mallory.own),
  ).rejects.toThrow('parent hash')
  expect(digest.mock.calls.length).toBeLessThan(4 * 1024)
})

test('blank leaves have no secrets, and cannot send', async () => {
  const { victim, mallory, victimPackage, send } = await newScene()
  send(
    handshake(
      0,
      await mallory.group(
        [mallory.leaf, ...blanks(2 * LEAVES_MAX - 3), leafOf(victimPackage)],
        victimPackage,
      ),
    ),
  )
  await victim.receive()
  const group = victim.row.group!
  expect(group.secretTree.filter(({ application }) => application.secret.length > 0).length).toBe(2)
  await expect(mls.open(group, await mallory.message(group, 1, 0))).rejects.toThrow()
})

test('a leaf may have an unknown extension of 1 kB', async () => {
  const { log, mallory } = await newScene()
  const capabilities = { ...mallory.own.open.leafNode.capabilities, extensions: [0xff00] }
  const extended = await mallory.keyPackage({
    capabilities,
    extensions: [{ extensionType: 0xff00, extensionData: new Uint8Array(1024) }],
  })
  const { groupInfo } = await mallory.group([mallory.leaf, undefined, leafOf(extended)])
  await expect(mls.joinByExternalCommit(log.id, groupInfo, mallory.own)).resolves.toBeDefined()
})

test('additions that cannot fit in a handshake are refused before any is encrypted to', async () => {
  const { log, mallory } = await newScene()
  const offer = (await mls.verifyPackage(mallory.own.bytes, log.now))!
  await expect(
    mls.prepareCommit(await mls.create(log.id, mallory.own), [], Array(2000).fill(offer)),
  ).rejects.toThrow(MlsLimitError)
})

test('a commit cannot add a key twice, or one that stays in the tree', async () => {
  const { mallory, victimPackage } = await newScene()
  const { group } = await invite(mallory, victimPackage)
  const process = async (...proposals: Proposal[]) =>
    mls.processCommit(group, await mallory.commit(group, proposals, { pathNodes: 0 }))
  const addition = add(await mallory.keyPackage())
  await expect(process(addition, addition)).rejects.toThrow('same client')
  await expect(process(add(victimPackage))).rejects.toThrow('already in the group')
  await expect(process(remove(1), add(victimPackage))).rejects.toThrow('path is required')
})

test('a device resets a group whose tree has a key that nobody can encrypt to', async () => {
  const { log, victim, mallory, victimPackage, send } = await newScene()
  const lowOrder = await mallory.keyPackage({ hpkePublicKey: new Uint8Array(32) })
  log.packages.set(
    [...log.packages.keys()][1]!,
    encodeMlsMessage({ version: 'mls10', wireformat: 'mls_key_package', keyPackage: lowOrder }),
  )
  send(
    handshake(
      0,
      await mallory.group(
        [mallory.leaf, undefined, leafOf(victimPackage), undefined, leafOf(lowOrder)],
        victimPackage,
      ),
    ),
  )
  await victim.receive()
  await victim.request()
  await victim.rekey()
  expect(victim.row.note.resetIn).toBe(1)
  await runUntilIdle(victim)
  expect(victim.row.note).toMatchObject({ standing: 'inside', since: 2 })
})

test('Welcomes to one key package do not evict it', async () => {
  const { log, victim, mallory, victimPackage, send } = await newScene()
  for (let epoch = 0; epoch < 6; epoch++) {
    send(
      handshake(
        epoch,
        await new Attacker(log.id, mallory.own, epoch).group(
          [mallory.leaf, undefined, leafOf(victimPackage)],
          victimPackage,
        ),
      ),
    )
  }
  await victim.receive()
  expect(victim.row.note).toMatchObject({ standing: 'inside', since: 6 })
})

test('a node that repeats epochs cannot pile up retired groups', async () => {
  const { log, victim, mallory, victimPackage, send } = await newScene()
  const { first } = await invite(mallory, victimPackage)
  for (let round = 0; round < 6; round++) {
    log.epoch = 0
    send(first)
    send({ ...first, epoch: 1 })
  }
  await victim.receive()
  expect(victim.row.note.retired).toHaveLength(4)
})

test('a device replaces an oversized tree that an earlier version stored', async () => {
  const { victim, mallory, victimPackage, send } = await newScene()
  send((await invite(mallory, victimPackage)).first)
  await victim.receive()
  victim.row.group!.ratchetTree.push(...blanks(4 * LEAVES_MAX - 4))
  victim.enqueue('again')
  await runUntilIdle(victim)
  expect(victim.texts).toEqual(['again'])
  expect(victim.row.group!.ratchetTree).toHaveLength(3)
})

test.each([2 ** 64, -1, 0.5])('no handshake is queued for the epoch %d', async (epoch) => {
  const { log, victim, mallory } = await newScene()
  const group = new MlsGroupState(log.id, victim, loadMls)
  await group.join(mallory.own, epoch, new Uint8Array())
  await expect(group.reset(mallory.own, [])).rejects.toThrow()
  expect(group.hasPendingHandshake).toBe(false)
})

test('after a refused reset, a device sends nothing, and tries again only for a message', async () => {
  const { log, victim, mallory, victimPackage, send } = await newScene()
  send((await ATTACKS[0]!.script(mallory, victimPackage))[0]!)
  const keys = new Keys({ user: victim.user, device: victim.device }, loadMls, [])
  keys.isReady = true
  const resetAfterAnHour = async () => {
    log.now += HOUR_MS
    for (
      let request = await keys.nextRequest(log.now);
      request;
      request = await keys.nextRequest(log.now)
    )
      await keys.onResponse(request, log.respond(victim, request), log.now)
    return (await keys.sendable([]))[0]
  }
  await keys.decryptIncoming(log.messages, log.now)
  const reset = (await resetAfterAnHour())!
  keys.onRefused(reset.id, undefined, localProblem('blocked', ''), log.now)
  expect(await resetAfterAnHour()).toBeUndefined()
  expect(await keys.sendable([{ ...reset, id: 'text', sealed: undefined }])).toEqual([])
  expect(await resetAfterAnHour()).toBeDefined()
})
