// Fuzz targets for the MLS input of a device. They run the real encryption module. A WebAssembly
// trap in the module makes the call fail, which fails the target.

import assert from 'node:assert/strict'
import type { Random } from '../fuzz/random.js'
import type { FuzzTarget } from '../fuzz/runner.js'
import type { EncryptedPayload } from '../records.js'
import { ATTACKER, newScene, RECORDING, unpack, type Attack } from './attacks.js'
import { runUntilIdle, TestDevice } from './fake-device.js'

Date.now = () => RECORDING.recordedAt

/** Whatever the input, the victim must end up with keys and send its next message encrypted. */
async function run(attack: Attack): Promise<void> {
  const { log, victim } = await newScene(attack)
  await victim.receive()
  if (attack.shown) assert.equal(victim.known.get(attack.entries.length)?.encryption, attack.shown)
  victim.enqueue('still here')
  await runUntilIdle(victim)
  assert.equal(victim.texts.at(-1), 'still here')
  assert.ok(log.messages.every(({ sealed }) => sealed))
  victim.close()
}

function inTurn(attacks: Attack[]): FuzzTarget<Attack> {
  let count = 0
  return { generate: () => attacks[count++ % attacks.length]!, run }
}

export const knownAttacks = inTurn(RECORDING.known)
export const signedInput = inTurn(RECORDING.random)

/**
 * Runs two honest devices with the encryption module, and returns what they send: a Welcome, an
 * external commit, a commit and messages.
 */
async function freshHistory(): Promise<Attack> {
  const { log } = await newScene({ entries: [] })
  const first = new TestDevice(log, ATTACKER.user, ATTACKER.device)
  first.encrypt()
  first.enqueue('first', 'hostile 1')
  await runUntilIdle(first)
  const second = new TestDevice(log, ATTACKER.user, '1'.repeat(16))
  await second.list()
  await runUntilIdle(first, second)
  await first.rekey()
  first.enqueue('second', 'hostile 4')
  await runUntilIdle(first)
  for (const device of [first, second]) device.close()
  return {
    entries: log.messages.map(({ sealed }) => sealed!),
    published: [log.packages.get(`${second.user}/${second.device}`)!],
  }
}

function mutate(random: Random, { epoch, message, handshake }: EncryptedPayload): EncryptedPayload {
  if (!handshake) return { epoch, message: random.mutate(message!) }
  const parts = (['commit', 'welcome', 'groupInfo'] as const).filter(
    (it) => handshake[it].length > 0,
  )
  const part = random.pick(parts)
  return { epoch, handshake: { ...handshake, [part]: random.mutate(handshake[part]) } }
}

let fresh: Attack | undefined

/** The seed determines the mutations, but not the keys of a fresh history, which are random. */
export const mutatedInput: FuzzTarget<Attack> = {
  async generate(random) {
    const { entries, published = [] } = random.oneIn(2)
      ? (fresh ??= await freshHistory())
      : random.pick(random.oneIn(4) ? [RECORDING.scenes.valid] : RECORDING.random)
    const damaged = random.below(entries.length)
    return {
      entries: entries
        .map(unpack)
        .map((entry, at) => (at === damaged ? mutate(random, entry) : entry)),
      published: published.map((bytes) => (random.oneIn(3) ? random.mutate(bytes) : bytes)),
    }
  },
  run,
}
