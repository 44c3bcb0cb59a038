// Test support: recorded attacks on an MLS implementation. Each attack consists of the first
// entries of a conversation's log.
//
// The attacks are recorded because the tests cannot generate them. Hostile input gets past the
// first checks only if it is correctly signed, and the encryption module refuses to sign anything
// invalid. So attacks.json.br was recorded once, with src/keys/attacker.ts of version 0.2.0, which
// acted as a member who signs whatever it likes.
//
// The file is JSON, compressed with Brotli. It includes the secrets of the victim, which is a
// device that runs the module, because the Welcomes are encrypted to the victim's key package. The
// victim's keys protect nothing else.

import assert from 'node:assert/strict'
import { createCipheriv } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { brotliDecompressSync } from 'node:zlib'
import type { EncryptedPayload, EncryptionStatus } from '../records.js'
import { directCluster, type DeviceIdentity } from './fake-cluster.js'
import { TestDevice } from './fake-device.js'
import type { Secret } from './module-types.js'
import { parseRecording } from './recorded.js'

interface Entry extends EncryptedPayload {
  /**
   * The last part of a large Welcome. The recording holds it as plaintext, with the key and nonce
   * to encrypt it, because ciphertext would not compress.
   */
  welcomeTail?: { key: Uint8Array; nonce: Uint8Array; plaintext: Uint8Array }
}

export interface Attack {
  name?: string
  /** The status that the victim shows for the last entry. */
  shown?: EncryptionStatus
  entries: Entry[]
  /**
   * Key packages of the attacker's other devices. The first of these devices has the id `111…`, the
   * second has the id `222…`, and so on.
   */
  published?: Uint8Array[]
}

type SceneName =
  | 'valid'
  | 'unknownExtension'
  | 'lowOrderKey'
  | 'sixWelcomes'
  | 'thirdUser'
  | `plantedIn${'Nothing' | 'Parent' | 'Leaf'}`

interface Recording {
  /**
   * The time of the recording. The attacker's key packages expire, so `Date.now` must return a time
   * close to this one.
   */
  recordedAt: number
  victim: DeviceIdentity & { keyPackage: Uint8Array; secrets: Secret[] }
  attackerPackage: Uint8Array
  /** The attacks that have broken a client, or that test a limit. */
  known: Attack[]
  /** Input for hostile.test.ts. */
  scenes: Record<SceneName, Attack>
  /** Random trees, commits, histories and messages, with indexes and keys at the limits. */
  random: Attack[]
}

export const RECORDING = parseRecording<Recording>(
  brotliDecompressSync(readFileSync(new URL('attacks.json.br', import.meta.url))),
)
export const ATTACKER = { user: 'ben', device: 'b'.repeat(16) }

/** Returns an entry as it was sent. */
export function unpack({ welcomeTail, ...sealed }: Entry): EncryptedPayload {
  if (!welcomeTail || !sealed.handshake) return structuredClone(sealed)
  const cipher = createCipheriv('aes-128-gcm', welcomeTail.key, welcomeTail.nonce)
  const tail = [cipher.update(welcomeTail.plaintext), cipher.final(), cipher.getAuthTag()]
  const welcome = new Uint8Array(Buffer.concat([sealed.handshake.welcome, ...tail]))
  return { ...sealed, handshake: { ...sealed.handshake, welcome } }
}

/**
 * Sets up an attack, and returns the victim and the conversation's log. The victim is one of Anna's
 * devices. The log already holds the attack's entries, which Ben has sent to her through a node
 * that checks nothing.
 */
export async function newScene({ entries, published = [] }: Attack) {
  const log = directCluster()
  const { user, device, secrets, keyPackage } = RECORDING.victim
  const victim = new TestDevice(log, user, device)
  await victim.restore(secrets)
  log.packages.set(`${user}/${device}`, keyPackage)
  log.packages.set(`${ATTACKER.user}/${ATTACKER.device}`, RECORDING.attackerPackage)
  for (const [at, bytes] of published.entries())
    log.packages.set(`${ATTACKER.user}/${String(at + 1).repeat(16)}`, bytes)
  const send = (entry: Entry) => {
    const message = { id: `hostile ${log.messages.length}`, text: '', sealed: unpack(entry) }
    log.epoch = entry.epoch
    assert.equal(typeof log.append(ATTACKER.user, ATTACKER.device, message), 'number')
  }
  entries.forEach(send)
  return { log, victim, send }
}
