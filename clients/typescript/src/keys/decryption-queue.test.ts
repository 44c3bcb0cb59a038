// Tests of the order in which messages are decrypted, on a clock that only decryption advances.

import { expect, test } from 'vitest'
import type { Change, Message } from '../records.js'
import type { ServerFrame } from '../wire.js'
import { DecryptionQueue, QUEUE_BYTES_MAX } from './decryption-queue.js'

const from = (sender: string, conversation: string, seq: number) =>
  ({ sender, conversation, seq, sealed: { epoch: 1 } }) as Message
const names = (frame: ServerFrame) =>
  frame.type === 'deliver'
    ? frame.messages.map(({ conversation, seq }) => conversation + seq)
    : [frame.type]

function setUp() {
  let now = 0
  const delayed: string[] = []
  const queue = new DecryptionQueue(
    ({ conversation }) => delayed.push(conversation),
    () => now,
  )
  const decrypt = async (frame: ServerFrame) => {
    if (frame.type === 'deliver') now += frame.messages[0]!.sender === 'mallory' ? 1000 : 100
    return frame
  }
  const admit = (frame: ServerFrame) => queue.admit(frame, decrypt)
  const deliver = async (...messages: Message[]) =>
    names(await admit({ type: 'deliver', messages }))
  const turn = async () => (await queue.takeTurn(decrypt)).flatMap(names)
  return { queue, delayed, admit, deliver, turn }
}

test('other senders overtake a flood, even one in many conversations', async () => {
  const { delayed, deliver, turn } = setUp()
  const flood = ['x', 'y', 'z'].map((conversation) => from('mallory', conversation, 1))
  expect(await deliver(...flood, ...[1, 2, 3, 4].map((seq) => from('ben', 'b', seq)))).toEqual([
    'x1',
    'b1',
    'b2',
  ])
  expect(delayed).toEqual(['y', 'z', 'b'])
  expect([await turn(), await turn(), await turn()]).toEqual([['b3', 'b4'], ['y1'], ['z1']])
})

test('a conversation that waits keeps its order', async () => {
  const { queue, admit, deliver, turn } = setUp()
  expect(
    await deliver(from('mallory', 'x', 1), from('mallory', 'x', 2), from('ben', 'x', 3)),
  ).toEqual(['x1'])
  const changes = [{ conversation: 'x' }, { conversation: 'b' }] as Change[]
  expect(await admit({ type: 'changes', changes })).toEqual({
    type: 'changes',
    changes: changes.slice(1),
  })
  await admit({ type: 'left', conversation: 'x' })
  expect([await turn(), await turn()]).toEqual([['x2'], ['x3', 'changes', 'left']])
  queue.beginBatch()
  expect(await deliver(from('mallory', 'x', 4))).toEqual(['x4'])
})

test('a flood behind an honest message does not delay the other conversations of its sender', async () => {
  const { deliver, turn } = setUp()
  await deliver(
    ...[1, 2, 3].map((seq) => from('ben', 'x', seq)),
    ...[4, 5, 6].map((seq) => from('mallory', 'x', seq)),
    from('ben', 'b', 1),
  )
  expect([await turn(), await turn()]).toEqual([
    ['x3', 'x4'],
    ['b1', 'x5'],
  ])
})

test('a flood gets half of the queue, and nothing passes the messages that it loses', async () => {
  const { queue, deliver, turn } = setUp()
  const sealed = { epoch: 1, message: new Uint8Array(QUEUE_BYTES_MAX / 4) }
  await deliver(...[1, 2, 3, 4, 5].map((seq) => ({ ...from('mallory', 'x', seq), sealed })), {
    ...from('mallory', 'y', 1),
    sealed,
  })
  await deliver(...[1, 2, 3, 4].map((seq) => from('ben', 'b', seq)))
  expect([await turn(), await turn(), queue.needsRedelivery]).toEqual([['b3', 'b4'], ['x2'], false])
  expect([await turn(), queue.isEmpty, queue.needsRedelivery]).toEqual([['x3'], true, true])
  expect([await deliver(from('carl', 'x', 6), from('carl', 'y', 2)), await turn()]).toEqual([
    [],
    [],
  ])
  queue.clear()
  expect(await deliver(from('carl', 'x', 4))).toEqual(['x4'])
})
