// Tests with complete clients. They check when a client loads the encryption module and a
// conversation's secrets, and what it writes to its storage.

import * as loader from '#e2ee'
import { afterEach, expect, test, vi } from 'vitest'
import type { Client } from '../client.js'
import { direct, group } from '../ids.js'
import { memoryStorage } from '../storage/memory.js'
import type { ClientStorage } from '../storage/storage.js'
import {
  errors,
  eventually,
  node,
  open,
  peerOf,
  send,
  signIn,
  start,
  startNode,
  texts,
  view,
} from './fake-clients.js'
import { runUntilIdle, TestDevice } from './fake-device.js'
import { KeyStore } from './store.js'

afterEach(() => {
  vi.restoreAllMocks()
})

const FORGED_DEVICE = '00000000000000ff'

test('where encryption is forbidden and nothing is encrypted, the module is never started', async () => {
  startNode()
  node.isEncryptionForbidden = true
  const started = vi.spyOn(loader, 'start')
  const anna = await open()
  const ben = await open()
  await anna.signIn('anna', 'password')
  await ben.signIn('ben', 'password')
  await eventually(async () => (await anna.conversations.load()).loading).toBe(false)
  await send(anna, 'plain')
  await eventually(() => texts(ben)).toEqual(['plain'])
  await anna.identity.refresh()
  await send(ben, 'answer')
  await eventually(() => texts(anna)).toEqual(['plain', 'answer'])
  expect(started).not.toHaveBeenCalled()

  // Where encryption is allowed, the same steps do start the module.
  node.isEncryptionForbidden = false
  await signIn('carl')
  expect(started).toHaveBeenCalledOnce()
})

test('where encryption is forbidden, a first device that waits for its approval gets it', async () => {
  startNode()
  node.isEncryptionForbidden = true
  const anna = await open()
  await anna.signIn('anna', 'password')
  await anna.identity.approved()
  expect(await anna.identity.load()).toMatchObject({ state: 'approved' })
})

test('a conversation that was encrypted before that was forbidden stays readable', async () => {
  const storage = memoryStorage()
  const { anna, ben } = await start(undefined, storage)
  await anna.close()
  node.isEncryptionForbidden = true
  await send(ben, 'second')
  const back = await open(storage)
  await eventually(() => texts(back)).toEqual(['first', 'second'])
})

test('while the module fails to load, plain chat works and encrypted messages wait', async () => {
  const storage = memoryStorage()
  const { anna, ben } = await start(undefined, storage)
  const plain = node.addGroup('plain', ['anna', 'ben'])
  await anna.close()
  await send(ben, 'secret')
  await ben.close()
  const started = vi.spyOn(loader, 'start').mockRejectedValue(new Error('offline'))
  const back = await open(storage)
  await eventually(() => errors).toMatchObject([{ code: 'crypto_unavailable' }])
  errors.length = 0
  await back.enqueue(peerOf(back), 'answer')
  await back.send(group('plain'), 'sent')
  plain.append('ben', FORGED_DEVICE, { id: 'plain', text: 'received' })
  node.broadcast({ type: 'deliver', messages: plain.messages.slice(-1) })
  await eventually(() => node.cursor('0000000000000001', plain)).toBe(2)
  expect(plain.messages.map(({ text }) => text)).toEqual(['sent', 'received'])
  expect(node.cursor('0000000000000001')).toBeLessThan(3)
  expect(node.log.messages).toHaveLength(3)
  await expect(back.encryption.safetyNumber(direct('ben'))).rejects.toMatchObject({
    code: 'crypto_unavailable',
  })

  // A call that needs the module makes the client try to load it again. A new connection would do
  // so too.
  started.mockRestore()
  await back.identity.refresh()
  await eventually(() => texts(back)).toEqual(['first', 'secret', 'answer'])
  expect(node.log.messages.map(({ text }) => text).join('')).toBe('')
})

/** Returns a storage that adds up the sizes of the secrets that are written to it. */
function measuredStorage() {
  const inner = memoryStorage()
  const written = { bytes: 0 }
  const storage: ClientStorage = {
    ...inner,
    transaction: (mode, body) =>
      inner.transaction(mode, (tx) =>
        body({
          ...tx,
          put(table, key, row) {
            if (table === 'secrets')
              written.bytes += key.length + (row as { value: Uint8Array }).value.length
            return tx.put(table, key, row)
          },
        }),
      ),
  }
  return { storage, written }
}

test('a decrypted message writes under 8 KB of secrets in a group of 100', async () => {
  const others = Array.from({ length: 99 }, (_, at) => `user${at}`)
  startNode(['anna', ...others])
  const { storage, written } = measuredStorage()
  const anna = await signIn('anna', storage)
  const devices = others.map((user) => new TestDevice(node.log, user, FORGED_DEVICE))
  for (const device of devices) {
    await device.request()
    device.close()
  }
  await anna.encryption.enable(peerOf(anna))
  expect((await anna.encryption.verifications(peerOf(anna)).load()).members).toHaveLength(99)
  // Measure both first and later messages. For a sender's first message, the receiver also derives
  // that sender's ratchet from the MLS secret tree.
  const sizes: number[] = []
  for (const at of [0, 0, 50, 98]) {
    const sender = devices[at]!
    await sender.receive()
    sender.enqueue('hello')
    await sender.request()
    await sender.send()
    written.bytes = 0
    node.broadcast({ type: 'deliver', messages: node.log.messages.slice(-1) })
    await eventually(() => texts(anna)).toEqual(Array(sizes.length + 1).fill('hello'))
    sizes.push(written.bytes)
  }
  expect(Math.min(...sizes)).toBeGreaterThan(0)
  // Check the average, because a single message can be an outlier: the points at which a stored
  // value is cut into pieces depend on the random keys.
  expect(sizes.reduce((sum, size) => sum + size) / sizes.length).toBeLessThan(8_000)
})

test('with more conversations than stay in memory, a start loads none, and a verification reaches all', async () => {
  startNode()
  const logs = Array.from({ length: 40 }, (_, at) => node.addGroup(`g${at}`, ['anna', 'ben']))
  const storage = memoryStorage()
  const anna = await signIn('anna', storage)
  const ben = await signIn('ben')
  for (const { peer } of logs) await anna.encryption.enable(peer)
  const states = (client: Client) =>
    Promise.all(
      logs.map(
        async ({ peer }) => (await client.encryption.verifications(peer).load()).members[0]?.state,
      ),
    )
  await eventually(() => states(anna)).toEqual(logs.map(() => 'unverified'))
  const first = logs[0]!
  await eventually(() => states(ben)).toEqual(logs.map(() => 'unverified'))
  await ben.send(first.peer, 'after its eviction')
  await eventually(async () => (await anna.timeline(first.peer).load()).messages.at(-1)?.text).toBe(
    'after its eviction',
  )
  await Promise.all([anna.close(), ben.close()])
  // The fake node delivers Anna's own handshakes to her on her next connection. Connect once to
  // receive them, so that all groups are idle afterwards.
  const again = await open(storage)
  await eventually(() =>
    logs.every((log) => node.cursor('0000000000000001', log) === log.messages.length),
  ).toBe(true)
  await again.close()

  const reads = vi.spyOn(KeyStore.prototype, 'secrets')
  const back = await open(storage)
  await back.send(direct('ben'), 'plain')
  const number = await back.encryption.safetyNumber(direct('ben'))
  expect(reads.mock.calls).toEqual([])

  await back.encryption.verify(direct('ben'), number!)
  await eventually(() => states(back)).toEqual(logs.map(() => 'verified'))

  // A warning is about a user, so it also shows in conversations that the forged device never
  // joined.
  const forged = new TestDevice(first, 'ben', FORGED_DEVICE)
  await forged.list()
  await runUntilIdle(forged)
  node.broadcast({ type: 'deliver', messages: first.messages.slice(-1) })
  await eventually(() => states(back)).toEqual(logs.map(() => 'unapproved'))
  await back.send(logs[1]!.peer, 'not paused')
  await back.encryption.unverify('ben')
  await eventually(() => states(back)).toEqual(logs.map(() => 'unverified'))
  expect((await view(back)).conversation.encrypted).toBeFalsy()
})
