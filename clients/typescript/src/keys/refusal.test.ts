// Tests of whole clients whose request to turn encryption on is refused or withdrawn.

import { beforeEach, expect, test, vi } from 'vitest'
import type { Client } from '../client.js'
import { memoryStorage } from '../storage/memory.js'
import type { ClientStorage } from '../storage/storage.js'
import { Store } from '../store.js'
import { eventually, node, open, peerOf, send, signIn, startNode, view } from './fake-clients.js'
import { problem } from './fake-cluster.js'

const REFUSED = { code: 'encryption_refused', detail: expect.stringContaining('Nobody may.') }
let storage: ClientStorage
let anna: Client

const sentTexts = () => node.log.messages.map(({ text }) => text)
const isRequested = async (client: Client) => (await view(client)).conversation.encryptionRequested

beforeEach(async () => {
  startNode()
  storage = memoryStorage()
  anna = await signIn('anna', storage)
  await signIn('ben')
  await send(anna, 'before')
  node.log.refusal = { ...problem('not_allowed'), detail: 'Nobody may.' }
})

/**
 * Calls `encrypt`, and queues a message while the cluster holds back the list of members. Calling
 * `proceed` lets the cluster answer.
 */
async function requestWithWaitingMessage() {
  let proceed = () => {}
  const stalled = new Promise<void>((resolve) => (proceed = resolve))
  vi.stubGlobal('fetch', async (url: string, init: RequestInit) => {
    await stalled
    return node.fetch(url, init)
  })
  const outcome = (promise: Promise<unknown>) =>
    promise.catch((error: { problem: unknown }) => error.problem)
  const encrypting = outcome(anna.encryption.enable(peerOf(anna)))
  await eventually(() => isRequested(anna)).toBe(true)
  const sending = outcome(send(anna, 'secret'))
  await eventually(async () => (await view(anna)).pending).toHaveLength(1)
  return { encrypting, sending, proceed }
}

test('a refusal says why and fails the waiting message, and the next one is sent', async () => {
  const { encrypting, sending, proceed } = await requestWithWaitingMessage()
  proceed()
  expect([await encrypting, await sending]).toMatchObject([REFUSED, REFUSED])
  await send(anna, 'after')
  expect(sentTexts()).toEqual(['before', 'after'])

  node.log.refusal = undefined
  await anna.encryption.enable(peerOf(anna))
  expect(await send(anna, 'secret')).toMatchObject({ encryption: 'opened' })
  expect(sentTexts()).toEqual(['before', 'after', '', ''])
})

test('a stream that began while the request waited sends nothing after a refusal', async () => {
  const { encrypting, sending, proceed } = await requestWithWaitingMessage()
  const partials: unknown[] = []
  async function* chunks() {
    yield 'secret'
    proceed()
    await Promise.all([encrypting, sending])
    vi.stubGlobal('fetch', (url: string, init: RequestInit) => {
      if (String(init.body).includes('secret')) partials.push(init.body)
      return node.fetch(url, init)
    })
    yield ' and more'
    await send(anna, 'after')
  }
  await expect(anna.stream(peerOf(anna), chunks())).rejects.toMatchObject({
    code: 'encryption_cancelled',
  })
  await anna.stream(peerOf(anna), ['a new stream'])
  expect([partials, sentTexts()]).toEqual([[], ['before', 'after', 'a new stream']])
})

test('a message that is queued while a node delays the request is encrypted', async () => {
  node.log.refusal = undefined
  const { sending, proceed } = await requestWithWaitingMessage()
  proceed()
  expect(await sending).toMatchObject({ encryption: 'opened' })
  expect(sentTexts()).toEqual(['before', '', ''])
})

test('if nobody can decrypt, the request ends and its waiting message fails', async () => {
  node.log.refusal = undefined
  node.log.packages.delete('ben/0000000000000002')
  const { encrypting, sending, proceed } = await requestWithWaitingMessage()
  proceed()
  expect(await encrypting).toMatchObject({ code: 'no_reader' })
  expect(await sending).toMatchObject({ code: 'encryption_refused' })
  await send(anna, 'after')
  expect(sentTexts()).toEqual(['before', 'after'])
})

test('cancelling fails the waiting message, and the next one is sent', async () => {
  node.log.refusal = undefined
  const { encrypting, sending, proceed } = await requestWithWaitingMessage()
  await anna.encryption.cancel(peerOf(anna))
  const cancelled = { code: 'encryption_cancelled' }
  expect(await sending).toMatchObject(cancelled)
  proceed()
  expect(await encrypting).toMatchObject(cancelled)
  await send(anna, 'after')
  expect(sentTexts()).toEqual(['before', 'after'])
})

test('an encrypted conversation cannot be cancelled', async () => {
  node.log.refusal = undefined
  await anna.encryption.enable(peerOf(anna))
  await expect(anna.encryption.cancel(peerOf(anna))).rejects.toMatchObject({ code: 'conflict' })
})

test('after a refusal that nobody waits for, messages fail until the user cancels', async () => {
  const peer = peerOf(anna)
  await anna.close()
  // Store only the request, as if the page had been closed right after the user made it.
  await new Store(storage).encryptionRequests.add(node.log.id, peer)
  let back = await open(storage)
  await eventually(async () => (await view(back)).conversation.encryptionRefused).toMatchObject(
    REFUSED,
  )
  await expect(send(back, 'secret')).rejects.toMatchObject({ problem: REFUSED })
  await back.close()
  back = await open(storage)
  await expect(send(back, 'still secret')).rejects.toMatchObject({ problem: REFUSED })
  await back.encryption.cancel(peer)
  await send(back, 'after')
  expect(sentTexts()).toEqual(['before', 'after'])
})
