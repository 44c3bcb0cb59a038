// Tests that the module reads what clients of version 0.2 have sent. See clients/e2ee/vectors/README.md.

import { readFileSync } from 'node:fs'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { Message } from '../records.js'
import { decodeBody } from '../wire.js'
import { groupCluster, type DeviceIdentity } from './fake-cluster.js'
import { TestDevice } from './fake-device.js'
import type { BackupEntry, Secret } from './module-types.js'
import { parseRecording } from './recorded.js'
import type { PublishedPackage } from './requests.js'

interface Vectors {
  recordedAt: number
  reader: DeviceIdentity & { secrets: Secret[] }
  group: string
  messages: Required<Pick<Message, 'sender' | 'device' | 'messageId' | 'silent' | 'sealed'>>[]
  keyPackage: PublishedPackage
  safetyNumber: string
  backup: { recoveryKey: string; keyId: string; entries: BackupEntry[] }
}

const vectors = parseRecording<Vectors>(
  readFileSync(new URL('../../../e2ee/vectors/0.2.json', import.meta.url)),
)
let reader: TestDevice

beforeEach(async () => {
  vi.useFakeTimers({ toFake: ['Date'], now: vectors.recordedAt })
  const { user, device, secrets } = vectors.reader
  reader = new TestDevice(groupCluster(['anna', 'ben', 'cleo'], vectors.group), user, device)
  await reader.restore(secrets)
})
afterEach(() => {
  vi.useRealTimers()
})

test('the module follows a conversation of version 0.2', async () => {
  const { log } = reader
  for (const { sender, device, messageId: id, silent, sealed } of vectors.messages) {
    log.append(sender!, device!, { id, text: '', sealed })
    log.messages.at(-1)!.silent = silent
  }
  await reader.receive()
  expect([...reader.known.values()]).toMatchObject([
    { encryption: 'beginning' },
    { encryption: 'opened', text: 'helo' },
    { encryption: 'opened', text: 'hello', relation: { kind: 'edit', seq: 2 } },
    { encryption: 'opened', text: '👍', relation: { kind: 'reaction', seq: 2 } },
    { encryption: 'keys', newDevices: [{ user: 'ben' }] },
    { encryption: 'opened', text: 'after an external join' },
    { encryption: 'keys' },
    { encryption: 'keys' },
    { encryption: 'opened', text: 'after an addition and a removal' },
  ])
  const { members } = await reader.store.keys.verifications(log.id)
  expect(members.map(({ userId, devices }) => [userId, devices.length])).toEqual([
    ['ben', 2],
    ['dan', 1],
  ])
})

test('the module reads a key backup and a cross-signed key package of version 0.2', async () => {
  const { recoveryKey, keyId, entries } = vectors.backup
  await reader.batch(async ({ keyring: { call } }) => {
    const keys = await call('deriveBackupKeys', recoveryKey)
    expect(keys.keyId).toBe(keyId)
    expect(await call('mergeIdentities', keys, entries.slice(0, 2))).toEqual([])
    const [message] = await call('decryptMessages', keys, entries.slice(2))
    expect([message?.sender, decodeBody(message!.body).text]).toEqual(['ben', 'helo'])
    // The safety number depends on Anna's identity, which comes from the backup, and on Ben's
    // identity, which comes from his key package.
    const ben = { kind: 'devices' as const, user: 'ben', packages: [vectors.keyPackage] }
    expect(await call('safetyNumber', ben)).toBe(vectors.safetyNumber)
  })
  expect((await reader.store.keys.identity()).state).toBe('approved')
})
