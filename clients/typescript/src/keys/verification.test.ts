// Tests of approval and verification in whole clients, also against a node that lies.

import { describe, expect, test, vi } from 'vitest'
import type { Client } from '../client.js'
import {
  announced,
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
import { Keyring } from './keyring.js'
import type { Message } from '../records.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import type { ServerFrame } from '../wire.js'

const VERIFIED = { state: 'verified', verified: true, pausedBy: undefined, warnings: undefined }
/**
 * Returns the state that Anna's client shows when it warns about a device that has since left. The
 * state lasts until she dismisses the warning.
 */
const warnedOf = (user: string) => ({
  state: user === 'ben' ? 'unapproved' : 'verified',
  verified: false,
  pausedBy: undefined,
  warnings: [user],
})
const THIRD_DEVICE = '0000000000000003'
const FORGED_DEVICE = '00000000000000ff'

const otherUser = (client: Client) => (client.userId === 'anna' ? 'ben' : 'anna')
const numberOf = (client: Client) =>
  client.encryption.safetyNumber(peerOf(client), otherUser(client))
const codeOf = async (client: Client) => (await client.identity.refresh()).approvalCode!

/** Returns what a client shows about the other user and their conversation. */
async function shown(client: Client) {
  const { members, verified } = await client.encryption.verifications(peerOf(client)).load()
  const { pausedBy, unapprovedDevices } = (await view(client)).conversation
  const state = members.find(({ userId }) => userId === otherUser(client))?.state
  return { state, verified, pausedBy, warnings: unapprovedDevices?.map(({ user }) => user) }
}

/** Each client enters the safety number that the other one shows. */
async function compare(a: Client, b: Client): Promise<void> {
  await a.encryption.verify(peerOf(a), (await numberOf(b))!, b.userId)
  await b.encryption.verify(peerOf(b), (await numberOf(a))!, a.userId)
}

async function startVerified(members?: string[], storage = memoryStorage()) {
  const { anna, ben } = await start(members, storage)
  await compare(anna, ben)
  expect([await shown(anna), await shown(ben)]).toEqual([VERIFIED, VERIFIED])
  return { anna, ben }
}

/**
 * Makes an unapproved device of `user` join the conversation and send a message. Returns the log
 * entries that the device wrote, which no client has received yet.
 */
async function joinUnsigned(user: string): Promise<Message[]> {
  const before = node.log.messages.length
  const device = new TestDevice(node.log, user, FORGED_DEVICE)
  device.enqueue('forged')
  await runUntilIdle(device)
  device.close()
  return node.log.messages.slice(before)
}

/** Sends a frame, and waits until `client` has processed it. */
async function lie(client: Client, frame: ServerFrame): Promise<void> {
  const { conversation } = await view(client)
  const delivered = conversation.deliveredToAll + 1
  node.broadcast(frame)
  node.broadcast({
    type: 'status',
    conversation: conversation.id,
    delivered,
    read: 0,
    unreadable: [],
  })
  await eventually(async () => (await view(client)).conversation.deliveredToAll).toBe(delivered)
}

test.each([
  ['a direct conversation', undefined],
  ['a group', ['anna', 'ben']],
])('a new device pauses both sides of %s until it is approved', async (_, members) => {
  const { anna, ben } = await startVerified(members)
  const number = await numberOf(anna)
  const phone = await signIn('ben')
  await eventually(() => shown(anna)).toEqual({
    state: 'unapproved',
    verified: false,
    pausedBy: ['ben'],
    warnings: ['ben'],
  })
  await eventually(() => shown(ben)).toEqual({
    state: 'verified',
    verified: false,
    pausedBy: ['ben'],
    warnings: ['ben'],
  })
  const held = [
    send(anna, 'held'),
    anna.messages.react({ conversation: node.log.id, seq: 2 }, '🙂'),
    send(ben, 'held'),
  ]
  await send(phone, 'passes')
  for (const client of [anna, ben])
    await eventually(() => texts(client)).toEqual(['first', 'passes'])
  expect(node.log.messages).toHaveLength(4)

  const code = await codeOf(phone)
  expect(await numberOf(phone)).toBeUndefined()
  await expect(phone.encryption.verify(peerOf(phone), number!, 'anna')).rejects.toMatchObject({
    code: 'device_not_approved',
  })
  await expect(phone.identity.approve(code)).rejects.toMatchObject({ code: 'device_not_approved' })
  await expect(anna.identity.approve(code)).rejects.toMatchObject({ code: 'wrong_approval_code' })
  await expect(ben.identity.approve('1234')).rejects.toMatchObject({ code: 'invalid_request' })
  await ben.identity.approve(code.toLowerCase())
  await phone.identity.approved()
  await Promise.all(held)
  await eventually(() => texts(phone)).toEqual(['(before)', 'passes', 'held', 'held'])
  expect([await shown(anna), await shown(ben), await numberOf(phone)]).toEqual([
    VERIFIED,
    VERIFIED,
    number,
  ])
})

test('a device that was there before the comparison reads nothing after it', async () => {
  startNode()
  const anna = await signIn('anna')
  const ben = await signIn('ben')
  const extra = await signIn('ben')
  await anna.encryption.enable(peerOf(anna))
  await send(anna, 'first')
  for (const client of [ben, extra]) await eventually(() => texts(client)).toEqual(['first'])
  await compare(anna, ben)
  for (const client of [anna, ben])
    expect(await shown(client)).toMatchObject({ verified: false, pausedBy: ['ben'] })

  const held = [send(anna, 'secret'), send(ben, 'secret')]
  await extra.close()
  node.log.packages.delete(`ben/${THIRD_DEVICE}`)
  await Promise.all(held)
  expect(node.log.messages[2]?.sealed?.handshake, 'the removal precedes the messages').toBeDefined()
  expect(
    (await anna.encryption.verifications(peerOf(anna)).load()).members[0]?.devices,
  ).not.toContain(THIRD_DEVICE)
  expect(await shown(anna)).toEqual(warnedOf('ben'))
  await anna.encryption.dismissWarnings(peerOf(anna))
  expect(await shown(anna)).toEqual(VERIFIED)
})

test('the recovery key approves a device, also after the last one signed out', async () => {
  const { anna, ben } = await startVerified()
  const recoveryKey = await ben.keyBackup.create()
  await ben.keyBackup.wouldLoseHistory()
  await ben.close()
  node.log.packages.delete('ben/0000000000000002')
  const phone = await signIn('ben')
  await eventually(() => shown(anna)).toMatchObject({ state: 'unapproved' })
  await phone.keyBackup.unlock(recoveryKey)
  await send(anna, 'welcome back')
  expect(await shown(anna)).toEqual(VERIFIED)
  await send(phone, 'thanks')
})

test('after a reset, contacts verify again and other devices need approval', async () => {
  const { anna, ben } = await startVerified()
  const oldNumber = (await numberOf(anna))!
  const phone = await signIn('ben')
  await phone.identity.reset()
  await eventually(() => shown(anna)).toMatchObject({ state: 'changed', pausedBy: ['ben'] })
  await expect(anna.encryption.verify(peerOf(anna), oldNumber)).rejects.toMatchObject({
    code: 'safety_number_changed',
  })
  expect((await ben.identity.refresh()).state).toBe('superseded')
  await compare(anna, phone)
  expect(await shown(anna)).toMatchObject({ state: 'unapproved' })
  await phone.identity.approve(await codeOf(ben))
  await ben.identity.approved()
  for (const client of [anna, ben, phone]) await eventually(() => shown(client)).toEqual(VERIFIED)
})

test('a contact learns of a reset on an approved device without any message', async () => {
  const { anna, ben } = await startVerified()
  await send(anna, 'makes her last check recent')
  await ben.identity.reset()
  await eventually(() => shown(anna)).toMatchObject({ state: 'changed', pausedBy: ['ben'] })
})

test('an unapproved device pauses sending until the verification is removed', async () => {
  const { anna } = await startVerified()
  await lie(anna, { type: 'deliver', messages: await joinUnsigned('ben') })
  expect(await shown(anna)).toMatchObject({ pausedBy: ['ben'] })
  await anna.encryption.unverify('ben')
  await send(anna, 'sent anyway')
  expect(await shown(anna)).toEqual({ ...VERIFIED, state: 'unverified', verified: false })
})

test('identity, verifications and warnings outlast a new sign-in', async () => {
  const storage = memoryStorage()
  const { anna, ben } = await startVerified(undefined, storage)
  const number = await numberOf(anna)
  await ben.close()
  await lie(anna, { type: 'deliver', messages: await joinUnsigned('ben') })
  node.log.packages.delete(`ben/${FORGED_DEVICE}`)
  await anna.close()
  await new Store(storage).account.clearSession()
  node.log.packages.delete('anna/0000000000000001')
  const back = await signIn('anna', storage)
  await send(back, 'back')
  expect((await back.identity.refresh()).state).toBe('approved')
  expect([await numberOf(back), await shown(back)]).toEqual([number, warnedOf('ben')])
})

describe('a message of an unapproved device', () => {
  /**
   * Returns the texts that the timeline marks as coming from an unapproved device, and whether the
   * preview in the conversation list has that mark.
   */
  async function marked(client: Client) {
    const { messages } = await view(client)
    const { conversations } = await client.conversations.load()
    return {
      texts: messages.flatMap(({ text, unapprovedDevice }) => (unapprovedDevice ? text : [])),
      preview: conversations[0]?.lastMessage?.unapprovedDevice,
    }
  }

  test('is marked in its event, the timeline and the preview, until the device is approved', async () => {
    const { anna, ben } = await startVerified()
    const events: Message[] = []
    anna.on('message', ({ message }) => events.push(message))
    await send(ben, 'genuine')
    const phone = await signIn('ben')
    await send(phone, 'doubtful')
    await eventually(() => events.map(({ unapprovedDevice }) => unapprovedDevice)).toEqual([
      undefined,
      true,
    ])
    expect(await marked(anna)).toEqual({ texts: ['doubtful'], preview: true })
    await ben.identity.approve(await codeOf(phone))
    await phone.identity.approved()
    await eventually(() => marked(anna)).toEqual({ texts: [], preview: undefined })
  })

  test('has its reaction marked, even one that repeats a genuine reaction', async () => {
    const { anna, ben } = await startVerified()
    const phone = await signIn('ben')
    await ben.encryption.unverify('anna')
    await eventually(() => announced(ben)).toHaveLength(1)
    const target = await send(ben, 'target')
    await eventually(() => texts(phone)).toContain('target')
    const reactions = async () =>
      (await view(anna)).messages.find(({ text }) => text === 'target')?.reactions
    await ben.messages.react(target, 'yes')
    await eventually(reactions).toEqual([{ user: 'ben', text: 'yes' }])
    await phone.messages.react(target, 'yes')
    await eventually(reactions).toEqual([{ user: 'ben', text: 'yes', unapprovedDevice: true }])
    await ben.identity.approve(await codeOf(phone))
    await phone.identity.approved()
    await eventually(reactions).toEqual([{ user: 'ben', text: 'yes' }])
  })

  test('marks the message that it edits, also when a new client restores it', async () => {
    const { anna, ben } = await startVerified()
    const recoveryKey = await anna.keyBackup.create()
    const phone = await signIn('ben')
    await ben.encryption.unverify('anna')
    await eventually(() => announced(ben)).toHaveLength(1)
    await send(ben, 'genuine')
    const original = await send(ben, 'original')
    await eventually(() => texts(phone)).toContain('original')
    await phone.messages.edit(original, 'edited')
    await send(phone, 'doubtful')
    const expected = { texts: ['edited', 'doubtful'], preview: true }
    await eventually(() => marked(anna)).toEqual(expected)
    expect(await anna.keyBackup.wouldLoseHistory()).toBe(false)
    // Close the device and delete its key package, so that only its messages remain.
    await phone.close()
    node.log.packages.delete(`ben/${THIRD_DEVICE}`)
    const laptop = await signIn('anna')
    await laptop.keyBackup.unlock(recoveryKey)
    await laptop.keyBackup.restored()
    expect(await texts(laptop)).toEqual(['first', 'genuine', 'edited', 'doubtful'])
    expect(await marked(laptop)).toEqual(expected)
  })
})

describe('a node that lies', () => {
  test('cannot make the numbers match for an identity of its own, or take back a change of identity', async () => {
    const { anna, ben } = await startVerified()
    const genuine = await numberOf(ben)
    const packages = new Map(node.log.packages)
    node.log.packages.delete('ben/0000000000000002')
    await (await signIn('ben')).close()
    expect(await numberOf(anna)).not.toBe(genuine)
    expect(await numberOf(ben)).toBeUndefined()
    node.log.packages.clear()
    for (const [name, bytes] of packages) node.log.packages.set(name, bytes)
    expect(await numberOf(anna)).toBe(genuine)
    expect(await shown(anna)).toMatchObject({
      state: 'changed',
      verified: false,
      pausedBy: ['ben'],
    })
  })

  test.each(['anna', 'ben'])(
    'cannot hide a device of %s that joins, writes and leaves while the client is away',
    async (user) => {
      const storage = memoryStorage()
      const { anna, ben } = await startVerified(undefined, storage)
      await anna.close()
      const messages = await joinUnsigned(user)
      node.log.packages.delete(`${user}/${FORGED_DEVICE}`)
      await lie(ben, { type: 'deliver', messages })
      await send(ben, 'after the removal')
      const back = await open(storage)
      await eventually(() => texts(back)).toEqual(['first', 'forged', 'after the removal'])
      expect(await shown(back)).toEqual(warnedOf(user))
    },
  )

  test('cannot hide the sender of a message behind an invalid handshake', async () => {
    const { anna } = await startVerified()
    const messages = await joinUnsigned('ben')
    node.log.packages.delete(`ben/${FORGED_DEVICE}`)
    node.log.tamper((handshake, previous) => {
      handshake.groupInfo = previous.groupInfo
    })
    await lie(anna, { type: 'deliver', messages })
    await send(anna, 'with new keys')
    expect(await texts(anna)).toContain('forged')
    expect(await shown(anna)).toMatchObject({ verified: false, warnings: ['ben'] })
  })

  test('cannot remove the notice or the warning', async () => {
    const { anna, ben } = await startVerified()
    await ben.close()
    const messages = (await joinUnsigned('anna')).map((message) => ({ ...message, chain: 'aa' }))
    const handshake = messages[0]!
    const { conversation, seq } = handshake
    await lie(anna, { type: 'deliver', messages })
    const copies = [
      { silent: true, sealed: { epoch: 1, message: Uint8Array.of(1) } },
      { deleted: true, sealed: undefined },
      { text: 'plain', sealed: undefined },
      {},
    ]
    const frames = copies.map((copy): ServerFrame => ({
      type: 'deliver',
      messages: [{ ...handshake, ...copy }],
    }))
    frames.push({
      type: 'changes',
      changes: [
        { conversation, number: 1, after: seq, by: 'ben', at: 0, what: { kind: 'deleted', seq } },
      ],
    })
    for (const frame of frames) {
      await lie(anna, frame)
      expect(await announced(anna)).toEqual([{ user: 'anna', device: FORGED_DEVICE }])
      expect((await view(anna)).messages[seq - 1]).toMatchObject({
        encryption: 'keys',
        deleted: false,
      })
    }
    // A different hash chain value makes Anna's client assume that the history was rewritten. It
    // discards the conversation's stored messages and MLS keys, but the warning about the forged
    // device must survive that.
    await lie(anna, { type: 'deliver', messages: [{ ...handshake, chain: 'bb' }] })
    expect(await shown(anna)).toMatchObject({ verified: false, warnings: ['anna'] })
  })

  test('cannot add a third user to a direct conversation', async () => {
    const { anna, ben } = await startVerified()
    await ben.close()
    const what = { kind: 'added' as const, members: ['eve'] }
    await lie(anna, {
      type: 'changes',
      changes: [{ conversation: node.log.id, number: 1, after: 2, by: 'ben', at: 0, what }],
    })
    node.log.members.push('eve')
    const eve = new TestDevice(node.log, 'eve', FORGED_DEVICE)
    // Eve's SDK would not send the handshake, because the conversation's id does not derive from
    // her name. So the test captures the handshake and appends it to the log itself.
    const finish = vi.spyOn(Keyring.prototype, 'finish')
    await eve.list()
    await runUntilIdle(eve)
    const results = await Promise.all(
      finish.mock.results.map(({ value }) => value as ReturnType<Keyring['finish']>),
    )
    finish.mockRestore()
    const [handshake] = results.flatMap((result) => result?.handshakes ?? [])
    node.log.append('eve', FORGED_DEVICE, { ...handshake!, text: '' })
    await lie(anna, { type: 'deliver', messages: node.log.messages.slice(2) })
    expect(await announced(anna)).toMatchObject([{ user: 'eve' }])
    await send(anna, 'secret')
    const removal = node.log.messages.at(-2)!
    expect([removal.sender, !!removal.sealed?.handshake]).toEqual(['anna', true])
    expect((await anna.encryption.verifications(peerOf(anna)).load()).members).toMatchObject([
      { userId: 'ben' },
    ])
  })
})
