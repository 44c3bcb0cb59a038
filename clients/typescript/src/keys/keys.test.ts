// Tests of MLS group handling by several devices on one conversation log.

import { expect, test } from 'vitest'
import { TestDevice, directCluster, groupCluster, runUntilIdle } from './fake-cluster.js'
import { Keys, loadMls } from './index.js'
import type { Handshake } from '../records.js'

const device = (at: number) => at.toString(16).padStart(16, '0')

test('after enabling encryption all devices can read, and the log has no plaintext', async () => {
  const log = await directCluster()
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
  const log = await directCluster()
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
  const log = await directCluster()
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
  const log = await directCluster()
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
  const log = await directCluster()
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
  const log = await groupCluster(['anna', 'ben', 'cleo'])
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
  expect(anna.row.group!.ratchetTree.filter((node) => node?.nodeType === 'leaf')).toHaveLength(2)
})

test.each([0, 60])(
  'an unpublished device is removed with the member who added it (%i other members)',
  async (others) => {
    const log = await groupCluster([
      'anna',
      'ben',
      'mallory',
      ...Array.from({ length: others }, (_, at) => `m${at}`),
    ])
    const anna = new TestDevice(log, 'anna', device(1))
    const ben = new TestDevice(log, 'ben', device(2))
    const mallory = new TestDevice(log, 'mallory', device(3))
    await runUntilIdle(anna, ben, mallory)
    anna.encrypt()
    anna.enqueue('all of us')
    await runUntilIdle(anna, ben, mallory)
    const impostor = new TestDevice(log, 'ben', device(4))
    const late = new TestDevice(log, 'ben', device(5))
    await late.list()
    await runUntilIdle(anna, ben, mallory, late)
    await mallory.commitUnpublishedDevice(impostor)
    await runUntilIdle(anna, ben, mallory, late)
    anna.enqueue('and one more')
    await runUntilIdle(anna, ben, mallory, late)
    await impostor.receive()
    expect(impostor.texts).toEqual(['and one more']) // What Mallory may read.
    await anna.notifyRemoval('mallory', log.remove('mallory'))
    anna.enqueue('without her')
    await runUntilIdle(anna, ben, late)
    await impostor.receive()
    expect(impostor.texts).toEqual(['and one more', '(before)'])
    expect(ben.texts).toEqual(['all of us', 'and one more', 'without her'])
    // It was not mistaken for an impostor.
    expect(late.texts).toEqual(['and one more', 'without her'])
  },
)

test('a device that rejoins verifies every leaf', async () => {
  const log = await groupCluster(['anna', 'ben', 'mallory'])
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  const mallory = new TestDevice(log, 'mallory', device(3))
  await runUntilIdle(anna, ben, mallory)
  anna.encrypt()
  await runUntilIdle(anna, ben, mallory)
  const impostor = new TestDevice(log, 'ben', device(4))
  await mallory.commitUnpublishedDevice(impostor)
  await mallory.send()
  await impostor.receive()
  expect(impostor.row.note['standing']).toBe('inside')
  log.messages.at(-1)!.sealed!.handshake!.commit = new Uint8Array(99) // An invalid commit.
  await runUntilIdle(anna, ben, mallory)
  anna.enqueue('among us')
  await runUntilIdle(anna, ben, mallory)
  await impostor.receive()
  expect(impostor.texts).toEqual(['(before)'])
  expect(ben.texts).toEqual(['among us'])
})

test('a key package published under the name of another user is ignored', async () => {
  const log = await groupCluster(['anna', 'ben', 'mallory'])
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  const impostor = new TestDevice(log, 'ben', device(4))
  log.packages.set(`mallory/${device(3)}`, await impostor.keyPackage())
  await runUntilIdle(anna, ben)
  anna.encrypt()
  anna.enqueue('hello')
  await runUntilIdle(anna, ben)
  await impostor.receive()
  expect(impostor.texts).toEqual(['(before)'])
  expect(ben.texts).toEqual(['hello'])
})

test('a member removed during a roster request gets no new keys', async () => {
  const log = await groupCluster(['anna', 'ben', 'cleo', 'eve'])
  const all = ['anna', 'ben', 'cleo', 'eve'].map(
    (user, at) => new TestDevice(log, user, device(at)),
  )
  const [anna, ben, , eve] = all as [TestDevice, TestDevice, TestDevice, TestDevice]
  await runUntilIdle(...all)
  anna.encrypt()
  anna.enqueue('all of us')
  await runUntilIdle(...all)
  await anna.notifyRemoval('cleo', log.remove('cleo'))
  await anna.request('eve')
  anna.enqueue('without them')
  await runUntilIdle(anna, ben)
  log.members.push('eve') // Let her see the whole log.
  await eve.receive()
  expect(eve.texts).toEqual(['all of us', '(before)'])
  expect(ben.texts).toEqual(['all of us', 'without them'])
})

test('a device that joins a large group during a roster request is not removed', async () => {
  const log = await groupCluster([
    'anna',
    'ben',
    'cleo',
    ...Array.from({ length: 60 }, (_, at) => `m${at}`),
  ])
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  const cleo = new TestDevice(log, 'cleo', device(3))
  await runUntilIdle(anna, ben, cleo)
  anna.encrypt()
  await runUntilIdle(anna, ben, cleo)
  const late = new TestDevice(log, 'ben', device(4))
  await late.request()
  await late.list()
  const number = log.remove('cleo')
  for (const one of [anna, late]) await one.notifyRemoval('cleo', number)
  await late.request()
  await anna.request('', late)
  log.now += 600
  await anna.request()
  expect(await anna.send()).toBe(true)
  await late.receive()
  expect(late.row.note['standing']).toBe('inside') // It is not mistaken for an unpublished device.
  late.enqueue('I am new')
  await runUntilIdle(anna, ben, late)
  expect(ben.texts).toEqual(['I am new'])
})

test('a device joins externally only after publishing its key package', async () => {
  const log = await groupCluster(['anna', 'ben'])
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  const late = new TestDevice(log, 'ben', device(4))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  await runUntilIdle(anna, ben)
  log.isFull = true
  await late.list()
  await runUntilIdle(anna, ben, late)
  expect(late.row.note['standing']).toBe('outside')
  log.isFull = false
  await runUntilIdle(anna, ben, late)
  expect(late.row.note['standing']).toBe('inside')
})

test('a message whose response is lost is resent byte for byte', async () => {
  const log = await directCluster()
  const anna = new TestDevice(log, 'anna', device(1))
  const ben = new TestDevice(log, 'ben', device(2))
  await runUntilIdle(anna, ben)
  anna.encrypt()
  anna.enqueue('first')
  await runUntilIdle(anna, ben)
  anna.enqueue('once')
  await anna.send(true)
  await runUntilIdle(anna, ben)
  expect(anna.texts).toEqual(['first', 'once'])
  expect(ben.texts).toEqual(['first', 'once'])
})

test('a message with a forged id or sender is hidden and blocks nothing', async () => {
  const log = await directCluster()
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
    const log = await groupCluster(['anna', 'ben', 'cleo', 'dan'])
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
    }
    expect(log.epoch).toBeGreaterThan(4)
    expect(all.flatMap((one) => one.blamed)).toEqual([])
    for (const one of all) one.enqueue(`of ${one.device}`)
    await runUntilIdle(...all)
    for (const one of all)
      expect(one.texts.slice(-9).sort()).toEqual(all.map((each) => `of ${each.device}`).sort())
    const nodes = all[0]!.row.group!.ratchetTree.flatMap((node) =>
      node?.nodeType === 'parent' ? node.parent.hpkePublicKey.length : [],
    )
    expect(new Set(nodes)).toEqual(new Set([32])) // Other MLS libraries check the key length.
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
    const log = await groupCluster(['anna', 'ben', 'mallory'])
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
    for (let round = 0; round < 3; round += 1) await anna.rekey()
    await runUntilIdle(anna, ben)
    expect([anna, ben].flatMap((one) => one.row.note.retired)).toEqual([])
  },
)

test('a new device resets a group that it cannot join while all others are offline', async () => {
  const log = await directCluster()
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
  const keys = new Keys({ user: 'anna', device: device(1) }, loadMls, [])
  const { id, peer } = await directCluster()
  await keys.onResponse({ kind: 'groupInfo', id }, { kind: 'notEncrypted' }, 0)
  expect(keys.encryptsFiles(id)).toBe(false)
  await keys.joinListed([{ id, peer }], 0)
  expect(keys.encryptsFiles(id)).toBeUndefined()
})
