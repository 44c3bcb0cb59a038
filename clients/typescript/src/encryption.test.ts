// Tests of whole clients in an encrypted conversation, on a node in memory.

import { afterEach, describe, expect, test, vi } from 'vitest'
import { createClient, type Client } from './client.js'
import { direct, type Peer } from './ids.js'
import { directCluster, groupCluster } from './keys/fake-cluster.js'
import { FakeNode } from './keys/fake-node.js'
import { memoryStorage } from './storage/memory.js'

let node: FakeNode
const clients: Client[] = []
const errors: Error[] = []
vi.mock('./connection.js', () => ({ connect: async () => node.connect() }))

afterEach(async () => {
  await Promise.all(clients.splice(0).map((client) => client.close()))
  expect(errors.splice(0)).toEqual([])
})

const eventually = <T>(read: () => T) => expect.poll(read, { timeout: 40_000, interval: 20 })
const peerOf = (client: Client): Peer => (node.log.peer.kind === 'group' ? node.log.peer : direct(client.userId === 'anna' ? 'ben' : 'anna'))
const view = (client: Client) => client.timeline(peerOf(client)).load()
const send = (client: Client, text: string) => client.send(peerOf(client), text)
const entryIds = (user = 'anna') => [...(node.backups.get(user)?.entries.keys() ?? [])].sort()

async function texts(client: Client): Promise<string[]> {
  const messages = (await view(client)).messages.filter(({ encryption }) => encryption !== 'keys' && encryption !== 'beginning')
  return messages.map(({ text, deleted, encryption }) => text || (deleted ? '(deleted)' : `(${encryption})`))
}

async function open(storage = memoryStorage()): Promise<Client> {
  const client = await createClient({ url: 'https://node', storage })
  client.on('error', (error) => errors.push(error))
  clients.push(client)
  return client
}

/** Signs in as a new device, and waits until it could decrypt. */
async function signIn(user: string, storage = memoryStorage()): Promise<Client> {
  const [client, published] = [await open(storage), node.log.packages.size]
  await client.signIn(user, 'password')
  await eventually(() => node.log.packages.size).toBe(published + 1)
  if (node.log.epoch > 0) await eventually(async () => (await client.verifications(peerOf(client)).load()).members).not.toEqual([])
  return client
}

const announced = async (client: Client) => (await view(client)).messages.flatMap(({ newDevices }) => newDevices ?? [])

async function start(members?: string[], storage = memoryStorage()): Promise<{ anna: Client; ben: Client }> {
  node = new FakeNode(await (members ? groupCluster(members) : directCluster()))
  vi.stubGlobal('fetch', node.fetch)
  const [anna, ben] = [await signIn('anna', storage), await signIn('ben')]
  await anna.encrypt(peerOf(anna))
  await send(anna, 'first')
  await eventually(() => texts(ben)).toEqual(['first'])
  return { anna, ben }
}

test('an encrypted reply is in its thread for both members', async () => {
  const { anna, ben } = await start()
  const root = (await view(ben)).messages.at(-1)!.seq
  await ben.send(peerOf(ben), 'reply', { thread: root })
  await eventually(async () => (await anna.thread(peerOf(anna), root).load()).replies).toMatchObject([{ text: 'reply', thread: root }])
  expect((await view(ben)).replyCounts).toEqual({ [root]: 1 })
})

test('edits and reactions are encrypted, applied, and neither shown nor counted', async () => {
  const { anna, ben } = await start()
  const events: string[] = []
  ben.on('updated', ({ text }) => events.push(text))
  anna.on('reaction', ({ reaction }) => events.push(reaction))
  ben.on('message', ({ message }) => events.push(`message ${message.text}`))
  const message = await send(anna, 'secnd')
  await anna.edit(message, 'second')
  await eventually(() => texts(ben)).toEqual(['first', 'second'])
  await ben.react(message, '👍')
  await expect(ben.edit(message, 'mine')).rejects.toMatchObject({ code: 'invalid_request' })
  await eventually(() => events).toEqual(['message secnd', 'second', '👍'])
  const { conversation, messages, pending } = await view(ben)
  expect(messages.at(-1)).toMatchObject({ text: 'second', edits: 1, reactions: [{ user: 'ben', text: '👍' }] })
  expect([conversation.unread, conversation.lastMessage?.text, pending]).toEqual([2, 'second', []])
  expect(node.log.messages.map(({ text, silent }) => text || silent)).toEqual([false, false, false, true, true])
  expect(await ben.search('SECO')).toMatchObject({ server: 'complete', messages: [{ seq: message.seq, text: 'second' }] })
  node.isRestDown = true
  expect((await ben.search('first')).server, 'only an unencrypted conversation needs the cluster').toBe('complete')
  await ben.saveDraft(direct('carl'), 'hello')
  expect(await ben.search('first')).toMatchObject({ server: 'unavailable', error: { code: 'unavailable' }, messages: [{ text: 'first' }] })
})

test('a new device is announced to the others, and reports earlier messages as unreadable', async () => {
  const { anna, ben } = await start()
  const late = await signIn('ben')
  // A sender encrypts for the devices that it knows of.
  for (const client of [anna, ben]) await eventually(() => announced(client)).toEqual([{ user: 'ben', device: '0000000000000003' }])
  await send(anna, 'second')
  await eventually(() => texts(late)).toEqual(['(before)', 'second'])
  expect(await announced(late)).toEqual([])
  late.markRead({ conversation: node.log.id, seq: 4 })
  await eventually(() => node.reads.at(-1)).toEqual({ user: 'ben', seq: 4, unreadable: [{ first: 2, last: 2 }] })
})

test.each([['a direct conversation', undefined], ['a group', ['anna', 'ben']]])('a new device of a verified user pauses %s', async (_, members) => {
  const { anna, ben } = await start(members)
  const peer = peerOf(anna)
  const state = async () => [(await anna.verifications(peer).load()).members[0]?.state, (await view(anna)).conversation.pausedBy]
  const number = (await anna.safetyNumber(peer, 'ben'))!
  expect(await ben.safetyNumber(peerOf(ben), 'anna')).toBe(number)
  await anna.verify(peer, number, 'ben')
  expect(await state()).toEqual(['verified', undefined])

  const late = await signIn('ben')
  await eventually(state).toEqual(['changed', ['ben']])
  await eventually(() => announced(ben)).toHaveLength(1)
  const sent = [send(anna, 'held'), anna.react({ conversation: node.log.id, seq: 2 }, '🙂')]
  await send(ben, 'passes')
  await eventually(() => texts(anna)).toEqual(['first', 'passes'])
  expect(await view(anna)).toMatchObject({ pending: [{ text: 'held' }], messages: [{}, { reactions: [{ text: '🙂' }] }, {}, {}] })
  await expect(anna.verify(peer, number, 'ben')).rejects.toMatchObject({ code: 'safety_number_changed' })
  expect(node.log.messages).toHaveLength(4)
  if (members) await anna.unverify('ben')
  else await anna.verify(peer, (await anna.safetyNumber(peer))!)
  await Promise.all(sent)
  await eventually(() => texts(late)).toEqual(['(before)', 'passes', 'held'])
  expect(await state()).toEqual([members ? 'unverified' : 'verified', undefined])
})

describe('key backup', () => {
  test('a new device restores history, edits and verifications, but nothing deleted or damaged', async () => {
    const { anna, ben } = await start()
    const [edited, deleted] = [await send(anna, 'draft'), await send(anna, 'regretted')]
    await anna.edit(edited, 'final')
    await anna.react(deleted, '👎')
    await anna.verify(peerOf(anna), (await anna.safetyNumber(peerOf(anna)))!)
    expect([await anna.keyBackup.wouldLoseHistory(), (await anna.keyBackup.load()).state]).toEqual([true, 'none'])
    const recoveryKey = await anna.keyBackup.create()
    await send(ben, 'damaged')
    await send(ben, 'last')
    await eventually(() => texts(anna)).toContain('last')
    expect(await anna.keyBackup.wouldLoseHistory()).toBe(false)
    expect(entryIds()).toHaveLength(8)
    await anna.close()
    // No device with the key sees this deletion.
    await ben.delete(deleted)
    const { entries } = node.backups.get('anna')!
    entries.set(entryIds()[5]!, entries.get(entryIds()[0]!)!)

    const late = await signIn('anna')
    expect((await late.keyBackup.load()).state).toBe('locked')
    await expect(late.keyBackup.unlock('000G-40R4-0M30-E209-185G-R38E-1W81-24GK')).rejects.toMatchObject({ code: 'wrong_recovery_key' })
    await late.keyBackup.unlock(recoveryKey.toLowerCase())
    expect(await late.keyBackup.restored()).toMatchObject({ state: 'active', damaged: 1 })
    expect((await late.search('final')).messages).toMatchObject([{ seq: edited.seq }])
    expect(await texts(late)).toEqual(['first', 'final', '(deleted)', '(before)', 'last'])
    expect((await late.verifications(peerOf(late)).load()).members).toMatchObject([{ userId: 'ben', state: 'verified' }])
    await eventually(entryIds).toHaveLength(6)
  })

  test('the verification of a user with a long id is restored', async () => {
    const long = 'c'.repeat(255)
    const { anna } = await start(['anna', 'ben', long])
    await signIn(long)
    await eventually(() => anna.safetyNumber(peerOf(anna), long)).toBeDefined()
    const recoveryKey = await anna.keyBackup.create()
    await anna.verify(peerOf(anna), (await anna.safetyNumber(peerOf(anna), long))!, long)
    await anna.keyBackup.wouldLoseHistory()
    expect(entryIds().at(-1)).toMatch(/^v\/ [0-9a-f]{64}$/)
    const late = await signIn('anna')
    await late.keyBackup.unlock(recoveryKey)
    expect(await late.keyBackup.restored()).toMatchObject({ damaged: 0 })
    expect((await late.verifications(peerOf(late)).load()).members).toMatchObject([{ state: 'unverified' }, { userId: long, state: 'verified' }])
  })

  test('a device fills in what another device uploads later', async () => {
    const storage = memoryStorage()
    const { anna } = await start(undefined, storage)
    node.isQuotaUsed = true
    const recoveryKey = await anna.keyBackup.create()
    expect(await anna.keyBackup.wouldLoseHistory()).toBe(true)
    expect(await anna.keyBackup.load()).toMatchObject({ pending: 1, problem: { code: 'quota_exceeded' } })
    await anna.close()
    const late = await signIn('anna')
    await late.keyBackup.unlock(recoveryKey)
    expect(await texts(late)).toEqual(['(before)'])
    node.isQuotaUsed = false
    // The queue and the keys outlast both the page and its session.
    await signIn('anna', storage)
    await eventually(() => texts(late)).toEqual(['first'])
    expect((await late.keyBackup.load()).restored).toBe(1)
  })

  test('a device stops when the backup is replaced or deleted elsewhere', async () => {
    const { anna } = await start()
    const other = await signIn('anna')
    await anna.keyBackup.create()
    await expect(other.keyBackup.create()).rejects.toMatchObject({ code: 'conflict' })
    const recoveryKey = await other.keyBackup.replace()
    await send(anna, 'second')
    await eventually(() => anna.keyBackup.load()).toMatchObject({ state: 'locked', stopped: 'replaced' })
    await anna.keyBackup.unlock(recoveryKey)
    await eventually(entryIds).toHaveLength(2)
    await other.keyBackup.delete()
    expect(await anna.keyBackup.wouldLoseHistory()).toBe(true)
    expect(await anna.keyBackup.load()).toMatchObject({ state: 'none', stopped: 'deleted' })
  })
})
