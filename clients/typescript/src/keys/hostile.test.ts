// Tests of a device whose MLS input comes from an attacker (decision 90). See attacks.ts for the input.

import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { fuzz } from '../fuzz/runner.js'
import { newScene, RECORDING } from './attacks.js'
import { problem, type FakeCluster } from './fake-cluster.js'
import { runUntilIdle } from './fake-device.js'

const TARGETS = new URL('mls.fuzz.ts', import.meta.url)
const HOUR_MS = 3_600_000
const { known, random, scenes } = RECORDING

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['Date'], now: RECORDING.recordedAt })
})
afterEach(() => {
  vi.useRealTimers()
})

/** A reset is a handshake without a commit. */
const isReset = ({ messages }: FakeCluster) =>
  messages.at(-1)!.sealed!.handshake!.commit.length === 0

// These tests have no timeout, because the fuzz runner enforces its own limits.
test.for([
  { name: 'knownAttacks', runs: known.length, cpuMs: 10_000 },
  { name: 'signedInput', runs: random.length },
  { name: 'mutatedInput', runs: 60 },
])('$name: a device survives, and then sends encrypted', { timeout: 0 }, ({ name, ...options }) =>
  fuzz(TARGETS, name, options),
)

test("the victim reads the attacker's valid input, so the attacks reach its group", async () => {
  const { victim } = await newScene(scenes.valid)
  await victim.receive()
  expect([victim.texts, victim.blamed]).toEqual([['forged'], []])
})

test('a leaf may have an unknown extension of 1 kB', async () => {
  const { log, victim } = await newScene(scenes.unknownExtension)
  await runUntilIdle(victim)
  expect([await victim.state(), victim.blamed, isReset(log)]).toEqual(['joined', [], false])
})

test('a device resets a group whose tree has a key that nobody can encrypt to', async () => {
  const { log, victim } = await newScene(scenes.lowOrderKey)
  await runUntilIdle(victim)
  await victim.rekey()
  await runUntilIdle(victim)
  expect([await victim.state(), log.epoch, isReset(log)]).toEqual(['joined', 2, true])
})

test('Welcomes to one key package do not evict it', async () => {
  const { victim } = await newScene(scenes.sixWelcomes)
  await victim.receive()
  expect([await victim.state(), victim.blamed]).toEqual(['joined', []])
})

test('a node that repeats epochs cannot pile up retired groups', async () => {
  const { log, victim, send } = await newScene({ entries: [] })
  const storedCounts: number[] = []
  for (let round = 0; round < 4; round++) {
    scenes.sixWelcomes.entries.forEach(send)
    await victim.receive()
    storedCounts.push((await victim.store.keys.secrets(log.id)).length)
  }
  expect(Math.max(...storedCounts)).toBeLessThanOrEqual(storedCounts[0]!)
})

// The author of the Welcome is at leaf 0 of the MLS tree. She has also planted her key in another
// leaf, or in a parent node. Removing her from the group would not blank that other leaf or node,
// so her key would stay in the tree.
test.each([
  ['Nothing', 'joined'],
  ['Parent', 'outside'],
  ['Leaf', 'outside'],
] as const)(
  'a Welcome is accepted only if no key would outlast its author: planted in %s',
  async (place, state) => {
    const { victim } = await newScene(scenes[`plantedIn${place}`])
    await victim.receive()
    expect(await victim.state()).toBe(state)
  },
)

test('a third user cannot write in a direct conversation', async () => {
  const { log, victim } = await newScene(scenes.thirdUser)
  Object.assign(log.messages[1]!, { sender: 'eve', device: '00000000000000ff' })
  await victim.receive()
  expect([await victim.state(), victim.texts]).toEqual(['joined', ['(forged)']])
})

test.each([2 ** 64, -1, 0.5])('no handshake is queued for the epoch %d', async (epoch) => {
  const { log, victim } = await newScene({ entries: [] })
  vi.spyOn(log, 'respond').mockImplementation((_, { kind }) => {
    if (kind === 'groupInfo') return { kind: 'encrypted', epoch, groupInfo: new Uint8Array() }
    return kind === 'roster' ? { kind, members: log.members, packages: [] } : { kind: 'published' }
  })
  await victim.list()
  for (let round = 0; round < 4; round++) {
    log.now += 600
    await victim.request()
  }
  expect(await victim.send()).toBe(false)
})

test('after a refused reset, a device sends nothing, and tries again only for a message', async () => {
  const { log, victim } = await newScene(known[0]!)
  const append = vi.spyOn(log, 'append').mockReturnValue(problem('blocked'))
  const attemptsAfterAnHour = async () => {
    log.now += HOUR_MS
    await runUntilIdle(victim)
    return append.mock.calls.length
  }
  expect(await attemptsAfterAnHour()).toBe(1)
  expect(await attemptsAfterAnHour()).toBe(1)
  victim.enqueue('text')
  expect(await attemptsAfterAnHour()).toBe(2)
  expect(append.mock.calls.every(([, , { sealed }]) => sealed?.handshake)).toBe(true)
})
