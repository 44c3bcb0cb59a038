// Tests of whole clients in an encrypted conversation, on a node in memory.

import { describe, expect, test, vi } from 'vitest'
import { direct } from './ids.js'
import {
  announced,
  entryIds,
  eventually,
  node,
  open,
  peerOf,
  send,
  signIn,
  start,
  texts,
  view,
} from './keys/fake-clients.js'
import { memoryStorage } from './storage/memory.js'

test('a backlog that takes many turns to decrypt is complete and in order', async ({
  onTestFinished,
}) => {
  const storage = memoryStorage()
  const { anna, ben } = await start(undefined, storage)
  await anna.close()
  for (const text of ['a', 'b', 'c']) await send(ben, text)
  const now = performance.now.bind(performance)
  let calls = 0
  const slowDevice = vi.spyOn(performance, 'now').mockImplementation(() => now() + 110 * calls++)
  onTestFinished(() => slowDevice.mockRestore())
  const again = await open(storage)
  await eventually(() => texts(again)).toEqual(['first', 'a', 'b', 'c'])
  slowDevice.mockRestore()
})

test('an encrypted reply is in its thread for both members', async () => {
  const { anna, ben } = await start()
  const root = (await view(ben)).messages.at(-1)!.seq
  await ben.send(peerOf(ben), 'reply', { thread: root })
  await eventually(
    async () => (await anna.thread(peerOf(anna), root).load()).replies,
  ).toMatchObject([{ text: 'reply', thread: root }])
  expect((await view(ben)).replyCounts).toEqual({ [root]: 1 })
})

test('edits and reactions are encrypted, applied, and neither shown nor counted', async () => {
  const { anna, ben } = await start()
  const events: string[] = []
  ben.on('updated', ({ text }) => events.push(text))
  anna.on('reaction', ({ reaction }) => events.push(reaction))
  ben.on('message', ({ message }) => events.push(`message ${message.text}`))
  const message = await send(anna, 'secnd')
  await anna.messages.edit(message, 'second')
  await eventually(() => texts(ben)).toEqual(['first', 'second'])
  await ben.messages.react(message, '👍')
  await expect(ben.messages.edit(message, 'mine')).rejects.toMatchObject({
    code: 'invalid_request',
  })
  await eventually(() => events).toEqual(['message secnd', 'second', '👍'])
  const { conversation, messages, pending } = await view(ben)
  expect(messages.at(-1)).toMatchObject({
    text: 'second',
    edits: 1,
    reactions: [{ user: 'ben', text: '👍' }],
  })
  expect([conversation.unread, conversation.lastMessage?.text, pending]).toEqual([2, 'second', []])
  expect(node.log.messages.map(({ text, silent }) => text || silent)).toEqual([
    false,
    false,
    false,
    true,
    true,
  ])
  expect(await ben.messages.search('SECO')).toMatchObject({
    server: 'complete',
    messages: [{ seq: message.seq, text: 'second' }],
  })
  node.isRestDown = true
  expect(
    (await ben.messages.search('first')).server,
    'only an unencrypted conversation needs the cluster',
  ).toBe('complete')
  await ben.inbox.saveDraft(direct('carl'), { text: 'hello' })
  expect(await ben.messages.search('first')).toMatchObject({
    server: 'unavailable',
    error: { code: 'unavailable' },
    messages: [{ text: 'first' }],
  })
})

test('a new device is announced to the others, and reports earlier messages as unreadable', async () => {
  const { anna, ben } = await start()
  const late = await signIn('ben')
  // A sender encrypts only for the devices that it knows of, so wait until both clients have learnt
  // of Ben's new device.
  for (const client of [anna, ben])
    await eventually(() => announced(client)).toEqual([{ user: 'ben', device: '0000000000000003' }])
  await send(anna, 'second')
  await eventually(() => texts(late)).toEqual(['(before)', 'second'])
  expect(await announced(late)).toEqual([])
  late.inbox.markRead({ conversation: node.log.id, seq: 4 })
  await eventually(() => node.reads.at(-1)).toEqual({
    user: 'ben',
    seq: 4,
    unreadable: [{ first: 2, last: 2 }],
  })
})

describe('key backup', () => {
  test('a new device restores history, edits and verifications, but nothing deleted or damaged', async () => {
    const { anna, ben } = await start()
    const edited = await send(anna, 'draft')
    const deleted = await send(anna, 'regretted')
    await anna.messages.edit(edited, 'final')
    await anna.messages.react(deleted, '👎')
    await anna.encryption.verify(peerOf(anna), (await anna.encryption.safetyNumber(peerOf(anna)))!)
    expect([await anna.keyBackup.wouldLoseHistory(), (await anna.keyBackup.load()).state]).toEqual([
      true,
      'none',
    ])
    const recoveryKey = await anna.keyBackup.create()
    await send(ben, 'damaged')
    await send(ben, 'last')
    await eventually(() => texts(anna)).toContain('last')
    expect(await anna.keyBackup.wouldLoseHistory()).toBe(false)
    expect(entryIds()).toHaveLength(9)
    await anna.close()
    // Anna's only device with the backup key is closed, so no device that has the key sees this
    // deletion.
    await ben.messages.delete(deleted)
    const { entries } = node.backups.get('anna')!
    entries.set(entryIds()[7]!, entries.get(entryIds()[2]!)!)

    const late = await signIn('anna')
    expect((await late.keyBackup.load()).state).toBe('locked')
    await expect(
      late.keyBackup.unlock('000G-40R4-0M30-E209-185G-R38E-1W81-24GK'),
    ).rejects.toMatchObject({ code: 'wrong_recovery_key' })
    await late.keyBackup.unlock(recoveryKey.toLowerCase())
    expect(await late.keyBackup.restored()).toMatchObject({ state: 'active', damaged: 1 })
    expect((await late.messages.search('final')).messages).toMatchObject([{ seq: edited.seq }])
    expect(await texts(late)).toEqual(['first', 'final', '(deleted)', '(before)', 'last'])
    await eventually(
      async () => (await late.encryption.verifications(peerOf(late)).load()).members,
    ).toMatchObject([{ userId: 'ben', state: 'verified' }])
    await eventually(entryIds).toHaveLength(7)
  })

  test('the verification of a user with a long id is restored', async () => {
    const long = 'c'.repeat(255)
    const { anna } = await start(['anna', 'ben', long])
    await signIn(long)
    await eventually(() => anna.encryption.safetyNumber(peerOf(anna), long)).toBeDefined()
    const recoveryKey = await anna.keyBackup.create()
    await anna.encryption.verify(
      peerOf(anna),
      (await anna.encryption.safetyNumber(peerOf(anna), long))!,
      long,
    )
    await anna.keyBackup.wouldLoseHistory()
    expect(entryIds()[0]).toMatch(/^i\/ [0-9a-f]{64}$/)
    const late = await signIn('anna')
    await late.keyBackup.unlock(recoveryKey)
    expect(await late.keyBackup.restored()).toMatchObject({ damaged: 0 })
    await eventually(
      async () => (await late.encryption.verifications(peerOf(late)).load()).members,
    ).toMatchObject([{ state: 'unverified' }, { userId: long, state: 'verified' }])
  })

  test('a device fills in what another device uploads later', async () => {
    const storage = memoryStorage()
    const { anna } = await start(undefined, storage)
    node.isQuotaUsed = true
    const recoveryKey = await anna.keyBackup.create()
    expect(await anna.keyBackup.wouldLoseHistory()).toBe(true)
    expect(await anna.keyBackup.load()).toMatchObject({
      pending: 2,
      problem: { code: 'quota_exceeded' },
    })
    await anna.close()
    const late = await signIn('anna')
    await late.keyBackup.unlock(recoveryKey)
    expect(await texts(late)).toEqual(['(before)'])
    node.isQuotaUsed = false
    // The backup's queue and keys survive both the closing of the page and the end of its session.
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
    await eventually(() => anna.keyBackup.load()).toMatchObject({
      state: 'locked',
      stopped: 'replaced',
    })
    await anna.keyBackup.unlock(recoveryKey)
    await eventually(entryIds).toHaveLength(3)
    await other.keyBackup.delete()
    expect(await anna.keyBackup.wouldLoseHistory()).toBe(true)
    expect(await anna.keyBackup.load()).toMatchObject({ state: 'none', stopped: 'deleted' })
  })
})
