// Tests of `Keys` and the module together, with several devices on one conversation log. The rules
// themselves have their tests in clients/e2ee.

import { expect, test } from 'vitest'
import { directCluster, groupCluster } from './fake-cluster.js'
import { runUntilIdle, TestDevice } from './fake-device.js'
import type { Handshake } from '../records.js'

const device = (at: number) => (at + 1).toString(16).padStart(16, '0')

test('after enabling encryption all devices can read, and the log has no plaintext', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  const tab = new TestDevice(log, 'anna', device(3))
  anna.enqueue('open')
  await runUntilIdle(anna, ben, tab)
  anna.encrypt()
  anna.enqueue('secret')
  await runUntilIdle(anna, ben, tab)
  ben.enqueue('and back')
  await runUntilIdle(anna, ben, tab)
  for (const one of [anna, ben, tab]) expect(one.texts).toEqual(['open', 'secret', 'and back'])
  expect(log.messages.map((message) => message.text)).toEqual(['open', '', '', ''])
})

test('messages wait until the recipient has a device that can decrypt', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  anna.encrypt()
  anna.enqueue('for ben alone')
  await runUntilIdle(anna)
  expect(log.messages).toEqual([])
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(ben)
  log.now += 61_000
  await runUntilIdle(anna, ben)
  expect(ben.texts).toEqual(['for ben alone'])
})

test('when both enable encryption at once, one wins and both messages are readable', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(anna, ben)
  for (const one of [anna, ben]) {
    one.encrypt()
    one.enqueue(`by ${one.user}`)
  }
  // Both prepare a handshake before either is sent.
  for (let turn = 0; turn < 3; turn += 1) for (const one of [anna, ben]) await one.request()
  await runUntilIdle(anna, ben)
  expect(anna.texts.sort()).toEqual(['by anna', 'by ben'])
  expect(ben.texts.sort()).toEqual(['by anna', 'by ben'])
})

test('a new device reads only messages sent after it joined', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  anna.enqueue('early')
  await runUntilIdle(anna, ben)
  const late = new TestDevice(log, 'ben', device(4))
  late.enqueue('I am new')
  await runUntilIdle(anna, ben, late)
  anna.enqueue('welcome')
  await runUntilIdle(anna, ben, late)
  expect(late.texts).toEqual(['I am new', 'welcome'])
  expect(ben.texts).toEqual(['early', 'I am new', 'welcome'])
  expect(anna.texts).toEqual(ben.texts)
})

test('a device joins a conversation listed as encrypted before any message arrives', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  await runUntilIdle(anna, ben)
  const late = new TestDevice(log, 'ben', device(4))
  await late.list()
  await runUntilIdle(anna, ben, late)
  anna.enqueue('for all of you')
  await runUntilIdle(anna, ben, late)
  expect(late.texts).toEqual(['for all of you'])
})

test('a removed member is dropped from the group, and the rest continue with new keys', async () => {
  const log = groupCluster(['anna', 'ben', 'cleo'])
  const all = ['anna', 'ben', 'cleo'].map((user, at) => new TestDevice(log, user, device(at)))
  const [anna, ben, cleo] = all as [TestDevice, TestDevice, TestDevice]
  await runUntilIdle(...all)
  anna.encrypt()
  anna.enqueue('for three')
  await runUntilIdle(...all)
  expect(cleo.texts).toEqual(['for three'])
  const number = log.remove('cleo')
  for (const one of [anna, ben]) await one.notifyRemoval('cleo', number)
  ben.enqueue('for two')
  await runUntilIdle(anna, ben)
  expect(anna.texts).toEqual(['for three', 'for two'])
  expect((await anna.store.keys.verifications(log.id)).members).toMatchObject([{ userId: 'ben' }])
})

test('after the first two of four devices have left, the others still read each other', async () => {
  const log = groupCluster(['anna', 'ben', 'cleo', 'dan'])
  const all = log.members.map((user, at) => new TestDevice(log, user, device(at)))
  const [anna, , cleo, dan] = all as [TestDevice, TestDevice, TestDevice, TestDevice]
  await runUntilIdle(...all)
  anna.encrypt()
  await runUntilIdle(...all)
  // Removing Anna and Ben leaves the left half of the MLS tree blank.
  for (const user of ['anna', 'ben']) {
    const number = log.remove(user)
    for (const one of [cleo, dan]) await one.notifyRemoval(user, number)
  }
  for (const one of [cleo, dan, cleo]) {
    one.enqueue(`by ${one.user}`)
    await runUntilIdle(cleo, dan)
    await one.rekey()
    await runUntilIdle(cleo, dan)
  }
  for (const one of [cleo, dan])
    expect([one.texts, one.blamed]).toEqual([['by cleo', 'by dan', 'by cleo'], []])
})

test('a device joins externally only after publishing its key package', async () => {
  const log = groupCluster(['anna', 'ben'])
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  const late = new TestDevice(log, 'ben', device(4))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  await runUntilIdle(anna, ben)
  log.isFull = true
  await late.list()
  await runUntilIdle(anna, ben, late)
  expect(await late.state()).toBe('outside')
  log.isFull = false
  await runUntilIdle(anna, ben, late)
  expect(await late.state()).toBe('joined')
})

test('a message whose response is lost is resent byte for byte', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  anna.enqueue('first')
  await runUntilIdle(anna, ben)
  anna.enqueue('once')
  await anna.send(true)
  anna.close()
  await runUntilIdle(anna, ben)
  expect(anna.texts).toEqual(['first', 'once'])
  expect(ben.texts).toEqual(['first', 'once'])
})

test('a message with a forged id or sender is hidden and blocks nothing', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  for (const text of ['one', 'two', 'three', 'four']) anna.enqueue(text)
  await runUntilIdle(anna)
  const encrypted = log.messages.filter((message) => message.sealed?.message)
  encrypted[0]!.messageId = 'another'
  encrypted[1]!.sender = 'ben'
  encrypted[2]!.sealed!.message![40]! ^= 1
  log.messages.push({
    ...log.messages[0]!,
    seq: log.messages.length + 1,
    sealed: undefined,
    text: 'in the clear',
    messageId: 'x',
  })
  await runUntilIdle(ben)
  expect(ben.texts).toEqual(['(forged)', '(forged)', '(forged)', 'four', '(clear)'])
})

test(
  'all devices can decrypt after many commits by many devices',
  { timeout: 60_000 },
  async () => {
    const log = groupCluster(['anna', 'ben', 'cleo', 'dan'])
    const all: TestDevice[] = []
    for (let at = 0; at < 9; at += 1) {
      const one = new TestDevice(log, log.members[at % 4]!, device(at))
      all.push(one)
      if (at === 3) {
        await runUntilIdle(...all)
        all[0]!.encrypt()
      }
      one.enqueue(`from ${at}`)
      await runUntilIdle(...all)
      for (const each of all) each.close()
    }
    expect(log.epoch).toBeGreaterThan(4)
    expect(all.flatMap((one) => one.blamed)).toEqual([])
    for (const one of all) one.enqueue(`of ${one.device}`)
    await runUntilIdle(...all)
    for (const one of all)
      expect(one.texts.slice(-9).sort()).toEqual(all.map((each) => `of ${each.device}`).sort())
  },
)

const flipLastBit = (bytes: Uint8Array) => {
  bytes[bytes.length - 1]! ^= 1
}
const TAMPERINGS: [string, (handshake: Handshake, previous: Handshake) => void][] = [
  [
    'one byte each',
    (handshake) => {
      Object.assign(handshake, { commit: Uint8Array.of(1), groupInfo: Uint8Array.of(1) })
    },
  ],
  ['a wrong membership tag', ({ commit }) => flipLastBit(commit)],
  ['a wrong GroupInfo signature', ({ groupInfo }) => flipLastBit(groupInfo)],
  [
    'a replayed GroupInfo',
    (handshake, previous) => {
      handshake.groupInfo = previous.groupInfo
    },
  ],
  [
    'an unusable reset',
    (handshake) => {
      handshake.commit = new Uint8Array()
      flipLastBit(handshake.groupInfo)
    },
  ],
]

test.each(TAMPERINGS)(
  'after a handshake with %s, members name its sender, reset the group and lose no message',
  { timeout: 60_000 },
  async (_, tampering) => {
    const log = groupCluster(['anna', 'ben', 'mallory'])
    const all = ['anna', 'ben', 'mallory'].map((user, at) => new TestDevice(log, user, device(at)))
    const [anna, ben, mallory] = all as [TestDevice, TestDevice, TestDevice]
    await runUntilIdle(...all)
    anna.encrypt()
    await runUntilIdle(...all)
    for (let round = 0; round < 2; round += 1) {
      await mallory.rekey()
      log.tamper(tampering)
      anna.enqueue('in flight') // Anna has not received the handshake, and encrypts for the broken group.
      await anna.send()
      await runUntilIdle(...all)
      ben.enqueue('recovered')
      await runUntilIdle(...all)
    }
    for (const one of [anna, ben]) {
      expect(one.texts).toEqual(['in flight', 'recovered', 'in flight', 'recovered'])
      expect(one.blamed).toEqual(['mallory', 'mallory'])
    }
    const late = new TestDevice(log, 'ben', device(4))
    late.enqueue('joined after the reset')
    await runUntilIdle(anna, ben, late)
    expect(anna.texts.at(-1)).toBe('joined after the reset')
  },
)

test('a new device resets a group that it cannot join while all others are offline', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  await runUntilIdle(anna, ben)
  await anna.rekey()
  log.tamper(({ groupInfo }) => flipLastBit(groupInfo))
  const late = new TestDevice(log, 'ben', device(4))
  late.enqueue('recovered')
  await runUntilIdle(late)
  await ben.receive()
  expect([ben.texts, ben.blamed]).toEqual([['recovered'], ['anna']])
})

test('a file is not uploaded as plaintext while an encrypted conversation lacks its keys', async () => {
  const log = directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  anna.enqueue('with a file')
  await anna.request()
  await anna.batch(async (keys) => {
    expect(keys.encryptsFiles(log.id)).toBe(false)
    await keys.joinListed([{ id: log.id, peer: log.peer }])
  })
  await anna.batch((keys) => expect(keys.encryptsFiles(log.id)).toBeUndefined())
})
