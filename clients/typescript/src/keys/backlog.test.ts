// Tests with complete clients, of what happens while a backlog of messages waits for decryption.

import { expect, onTestFinished, test, vi } from 'vitest'
import type { Client } from '../client.js'
import * as connection from '../connection.js'
import { Engine } from '../engine.js'
import { memoryStorage } from '../storage/memory.js'
import { QUEUE_BYTES_MAX, TURN_MS } from './decryption-queue.js'
import { eventually, node, open, peerOf, send, start, texts } from './fake-clients.js'
import { Keys } from './keys.js'

const BACKLOG = [...'abcdefgh']

/**
 * Has Ben send a backlog of messages while Anna's client is closed. Decrypting each of them will
 * take her a whole turn (`TURN_MS`). `meanwhile` runs while she decrypts the second message.
 */
async function prepareBacklog(meanwhile = async (_: Client) => {}) {
  const storage = memoryStorage()
  const { anna, ben } = await start(undefined, storage)
  await anna.close()
  for (const text of BACKLOG) await send(ben, text)
  await ben.close()
  const now = performance.now.bind(performance)
  const { decryptIncoming } = Keys.prototype
  let decrypted = 0
  let client: Client
  vi.spyOn(performance, 'now').mockImplementation(() => now() + TURN_MS * decrypted)
  vi.spyOn(Keys.prototype, 'decryptIncoming').mockImplementation(async function (
    this: Keys,
    ...args
  ) {
    // Count only Ben's messages. A connection may also deliver messages that Anna has read before.
    const isNew = args[0].some(({ sender }) => sender === 'ben')
    if (isNew) decrypted += 1
    if (isNew && decrypted === 2) await meanwhile(client)
    return decryptIncoming.apply(this, args)
  })
  onTestFinished(() => {
    vi.restoreAllMocks()
  })
  const connect = vi.mocked(connection.connect).mockClear()
  /** Resolves with the texts of the message events, up to the end of the backlog. */
  const receive = async () => {
    const received: string[] = []
    client = await open(storage)
    client.on('message', ({ message, own }) => own || received.push(message.text))
    await eventually(() => received).toContain(BACKLOG.at(-1))
    return received
  }
  return { connect, receive }
}

test('a message waits in the outbox until the backlog of its conversation is decrypted', async () => {
  const { receive } = await prepareBacklog(async (anna) => {
    await anna.enqueue(peerOf(anna), 'answer')
  })
  const decrypt = vi.mocked(Keys.prototype.decryptIncoming)
  const encrypt = vi.spyOn(Keys.prototype, 'encrypt')
  await receive()
  await eventually(() => encrypt.mock.calls.length).toBe(1)
  const lastOfBacklog = decrypt.mock.calls.findLastIndex(([messages]) =>
    messages.some(({ sender }) => sender === 'ben'),
  )
  expect(encrypt.mock.invocationCallOrder[0]).toBeGreaterThan(
    decrypt.mock.invocationCallOrder[lastOfBacklog]!,
  )
})

test('a late frame of a replaced connection does not overtake the backlog', async () => {
  const dispatch = vi.spyOn(Engine.prototype, 'dispatch')
  let finishDial: () => void
  const dial = new Promise<void>((resolve) => {
    finishDial = resolve
  })
  const { connect, receive } = await prepareBacklog(async () => {
    dispatch.mockClear()
    finishDial()
    await eventually(() => dispatch.mock.calls.map(([event]) => event.kind)).toContain('opened')
    old.onFrame({ type: 'deliver', messages: node.log.messages.slice(-1) })
  })
  const old = node.connect()
  old.send = ({ type }) => {
    if (type !== 'hello') return
    old.onFrame({ type: 'welcome', user: 'anna', device: '', node: 2, resume: '', nodes: [] })
    old.onFrame({ type: 'deliver', messages: node.log.messages.slice(0, -1) })
    old.onFrame({ type: 'goAway', resume: '', nodes: [] })
  }
  connect.mockResolvedValueOnce(old).mockImplementationOnce(() => dial.then(() => node.connect()))
  expect(await receive()).toEqual(BACKLOG)
})

test('a history page and an own message do not hide the backlog', async () => {
  let overtaking: Promise<unknown> | undefined
  const { receive } = await prepareBacklog(async (anna) => {
    overtaking = Promise.all([
      texts(anna),
      send(anna, 'own').then((own) => anna.inbox.markRead(own)),
    ])
  })
  expect(await receive()).toEqual(BACKLOG)
  await overtaking
})

test('a backlog that does not fit in the queue arrives on a second connection', async () => {
  const { connect, receive } = await prepareBacklog()
  // Pad one message so that the backlog does not fit in the queue. Decryption discards this text,
  // so it does not appear in the result.
  node.log.messages.at(-4)!.text = 'x'.repeat(QUEUE_BYTES_MAX / 2)
  expect(await receive()).toEqual(BACKLOG)
  expect(connect).toHaveBeenCalledTimes(2)
})
