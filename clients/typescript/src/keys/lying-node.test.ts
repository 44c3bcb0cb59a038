// Tests in which a malicious node attacks whole clients that have verified each other.

import { expect, test, vi } from 'vitest'
import type { Client } from '../client.js'
import {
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
import type { Message, OutgoingMessage } from '../records.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import { type ClientFrame } from '../wire.js'

const FORGED_DEVICE = '00000000000000ff'

/** Returns anna's client and store, after she has verified ben and he has gone offline. */
async function startVerified(members?: string[]) {
  const storage = memoryStorage()
  const { anna, ben } = await start(members, storage)
  await anna.encryption.verify(
    peerOf(anna),
    (await ben.encryption.safetyNumber(peerOf(ben), 'anna'))!,
    'ben',
  )
  await ben.close()
  return { anna, storage }
}

async function withStore<T>(
  storage: ReturnType<typeof memoryStorage>,
  use: (store: Store) => Promise<T>,
): Promise<T> {
  const store = new Store(storage)
  return use(store).finally(() => store.close())
}

function draft(text: string): OutgoingMessage {
  const { id: conversation, peer, messages } = node.log
  return {
    id: `forged-${messages.length}`,
    conversation,
    peer,
    order: 0,
    place: 0,
    text,
    replyTo: 0,
    files: [],
    at: 0,
    tried: true,
  }
}

/**
 * Makes a forged device of Ben's join the conversation and send a message. The handshake and the
 * message are not delivered to any client yet.
 */
async function forgeDevice() {
  const device = new TestDevice(node.log, 'ben', FORGED_DEVICE)
  device.enqueue('forged')
  await runUntilIdle(device)
  const [handshake, message] = node.log.messages.slice(-2) as [Message, Message]
  return { device, handshake, message }
}

async function deliver(client: Client, ...messages: Message[]): Promise<void> {
  node.broadcast({ type: 'deliver', messages })
  await eventually(async () => (await view(client)).conversation.last).toBeGreaterThanOrEqual(
    messages.at(-1)!.seq,
  )
}

function plaintext(seq: number): Message {
  return {
    ...node.log.messages[1]!,
    seq,
    sender: 'ben',
    messageId: 'plain',
    text: 'forged',
    sealed: undefined,
  }
}

test('an old message is not shown again after a replay of the first handshake', async () => {
  const { anna, ben } = await start()
  await anna.close()
  const [welcome, old] = node.log.messages as [Message, Message]
  const received: string[] = []
  ben.on('message', ({ message }) => received.push(message.text))
  // The node replays an old Welcome and an old message. It first sends a message from a future
  // epoch, so that the device believes that it has missed a handshake and is no longer in the MLS
  // group.
  const future = { epoch: 9, message: Uint8Array.of(1) }
  const replay = [{ ...old, messageId: 'future', silent: true, sealed: future }, welcome, old]
  node.isRestDown = true
  await deliver(ben, ...replay.map((message, at) => ({ ...message, seq: 3 + at })))
  expect((await texts(ben)).filter((text) => text === 'first')).toHaveLength(1)
  expect((await view(ben)).messages.at(-1)).toMatchObject({ seq: 5, text: '' })
  expect(received).not.toContain('first')
})

test('of several ciphertexts for one message id, only the first is shown, also after a restart', async () => {
  const { anna, storage } = await startVerified()
  const { device, handshake, message } = await forgeDevice()
  // A node can obtain several ciphertexts of one message by telling the sender that the message was
  // refused.
  const copies: Message[] = []
  for (const seq of [5, 6, 7, 8])
    await device.batch(async (keys) => {
      const outgoing = { ...draft('repeated'), id: seq < 8 ? 'same' : 'other' }
      const sealed = (await keys.encrypt(outgoing)) as Message['sealed']
      copies.push({ ...message, seq, messageId: outgoing.id, sealed })
    })
  node.log.messages.push(...copies.slice(0, 2))
  await deliver(anna, handshake, message, ...copies.slice(0, 2))
  await anna.close()
  node.log.messages.push(...copies.slice(2))
  const back = await open(storage)
  await eventually(() => texts(back)).toEqual([
    'first',
    'forged',
    'repeated',
    '(forged)',
    '(forged)',
    'repeated',
  ])
})

test('a refusal that overtakes the first attempt does not make the second one plaintext', async () => {
  const { anna, storage } = await startVerified()
  await anna.close()
  await withStore(storage, (store) => store.outbox.enqueue(draft('secret')))
  const { handshake } = await forgeDevice()
  const frames: ClientFrame[] = []
  const connection = {
    ...node.connect(),
    send: (frame: ClientFrame) => void frames.push(structuredClone(frame)),
  }
  vi.spyOn(node, 'connect').mockReturnValue(connection)
  const back = await open(storage)
  await eventually(() => frames.length).toBeGreaterThan(0)

  const problem = {
    code: 'wrong_predecessor',
    detail: '',
    retryable: false,
    retryAfter: 0,
    unknown: false,
    expected: 1,
  }
  connection.onFrame({
    type: 'welcome',
    user: 'anna',
    device: '0000000000000001',
    node: 1,
    resume: '',
    nodes: [],
  })
  for (const tag of [1, 2, 3]) connection.onFrame({ type: 'sent', tag, problem })
  connection.onFrame({ type: 'deliver', messages: [handshake] })
  await eventually(async () => (await view(back)).conversation.pausedBy).toEqual(['ben'])
  await back.close()
  expect(
    frames.flatMap((frame) =>
      frame.type === 'send' && !frame.message.sealed ? frame.message.text : [],
    ),
  ).toEqual([])
})

test('a node cannot choose where the reply to a decrypted message goes', async () => {
  const { anna } = await startVerified()
  const { handshake, message } = await forgeDevice()
  await deliver(anna, handshake, { ...message, peer: { kind: 'group', name: 'unencrypted' } })
  expect((await view(anna)).messages.at(-1)).toMatchObject({ encryption: 'forged', text: '' })
})

test.each([undefined, '0000000000000000'])(
  'a message from the device %s blocks nothing',
  async (device) => {
    const { anna } = await startVerified()
    const { handshake, message } = await forgeDevice()
    await deliver(anna, handshake, { ...message, device }, { ...message, seq: 5 })
    expect(await texts(anna)).toEqual(['first', '(forged)', 'forged'])
  },
)

test('the conversation list cannot change whom a conversation is with', async () => {
  const { anna, storage } = await startVerified()
  const { conversation } = await view(anna)
  await anna.close()
  await withStore(storage, async (store) => {
    await store.list.merge([{ ...conversation, peer: { kind: 'direct', name: 'eve' } }])
    expect((await store.conversations.get(conversation.id))?.peer).toEqual(conversation.peer)
  })
})

test('plaintext stays hidden after signing in again, and there is no false warning', async () => {
  const { anna, storage } = await startVerified()
  await anna.close()
  await withStore(storage, (store) => store.account.clearSession())
  node.log.packages.delete('anna/0000000000000001')
  node.log.messages.push(plaintext(3))
  const back = await signIn('anna', storage)
  await send(back, 'back')
  await eventually(() => texts(back)).toHaveLength(3)
  expect(await texts(back)).toEqual(['first', '(clear)', 'back'])
  expect((await back.encryption.verifications(peerOf(back)).load()).verified).toBe(true)
})

test.each(['anna', 'ben'] as const)(
  'plaintext after a message of %s is hidden, even if the handshake got no number',
  async (sender) => {
    startNode()
    const clients = { anna: await signIn('anna'), ben: await signIn('ben') }
    const store = node.log.append.bind(node.log)
    vi.spyOn(node.log, 'append').mockImplementationOnce((...args) => {
      store(...args)
      return 0
    })
    await clients.anna.encryption.enable(peerOf(clients.anna))
    await eventually(() => node.log.epoch).toBe(1)
    await send(clients[sender], 'first')
    await deliver(clients.anna, plaintext(3))
    expect(await texts(clients.anna)).toEqual(['first', '(clear)'])
  },
)

test('a device learns from the key backup that a verification is outdated', async () => {
  const { anna } = await startVerified()
  const recoveryKey = await anna.keyBackup.create()
  await anna.keyBackup.wouldLoseHistory()
  const thief = await signIn('ben')
  await thief.identity.reset()
  await thief.close()
  await anna.encryption.safetyNumber(peerOf(anna), 'ben')
  await anna.keyBackup.wouldLoseHistory()
  node.log.packages.delete('ben/0000000000000003')
  const laptop = await signIn('anna')
  await laptop.keyBackup.unlock(recoveryKey)
  const state = async () =>
    (await laptop.encryption.verifications(peerOf(laptop)).load()).members[0]?.state
  await eventually(state).toBe('changed')
})

test('a new device hides plaintext that follows an encrypted message of the history', async () => {
  const { anna } = await start()
  await anna.close()
  node.log.messages.push(plaintext(3))
  const laptop = await signIn('anna')
  await eventually(() => texts(laptop)).toEqual(['(before)', '(clear)'])
})

test('stored plaintext is hidden once the key backup shows that encryption began earlier', async () => {
  const { anna } = await startVerified()
  const recoveryKey = await anna.keyBackup.create()
  await anna.keyBackup.wouldLoseHistory()
  await anna.close()
  node.log.messages.splice(0, 2, plaintext(1), plaintext(2))
  const laptop = await signIn('anna')
  await eventually(() => texts(laptop)).toEqual(['forged', 'forged'])
  expect((await view(laptop)).conversation.lastMessage).toBeUndefined()
  await laptop.keyBackup.unlock(recoveryKey)
  await eventually(() => texts(laptop)).toEqual(['forged', '(clear)'])
})

test('a message from the key backup does not arrive again as a ciphertext', async () => {
  const { anna, ben } = await start()
  const recoveryKey = await anna.keyBackup.create()
  const storage = memoryStorage()
  await (await signIn('anna', storage)).close()
  await eventually(async () => (await view(ben)).conversation.last).toBe(node.log.messages.length)
  const { seq } = await send(ben, 'yes')
  await eventually(() => texts(anna)).toContain('yes')
  await anna.keyBackup.wouldLoseHistory()
  await Promise.all([anna.close(), ben.close()])
  const genuine = node.log.messages[seq - 1]!
  const sealed = { ...genuine.sealed!, message: Uint8Array.of(1, 2) }
  node.log.messages[seq - 1] = { ...genuine, sealed }
  const laptop = await open(storage)
  await laptop.keyBackup.unlock(recoveryKey)
  await eventually(() => texts(laptop)).toEqual(['first', 'yes'])
  await deliver(laptop, { ...genuine, seq: node.log.messages.length + 1 })
  expect(await texts(laptop)).toEqual(['first', 'yes', '(forged)'])
})

test('after a claimed rewrite, neither an old message nor plaintext is presented as new', async () => {
  startNode()
  node.servesEntries = true
  const anna = await signIn('anna')
  const ben = await signIn('ben')
  const events: string[] = []
  const consumed: string[] = []
  anna.on('message', ({ message }) => events.push(message.text))
  anna.consume(({ text }) => consumed.push(text))
  await send(ben, 'plain')
  await ben.encryption.enable(peerOf(ben))
  const { seq } = await send(ben, 'pay 100')
  await eventually(() => node.reads.at(-1)?.seq).toBe(seq)
  const { at } = (await view(anna)).messages.at(-1)!
  const genuine = { ...node.log.messages[seq - 1]!, chain: 'one' }
  node.reads.length = 0
  node.log.messages[0] = plaintext(1)
  node.log.messages[seq - 1] = { ...genuine, chain: 'other', at: at + 1000 }
  node.broadcast({ type: 'deliver', messages: [genuine] })
  node.broadcast({ type: 'deliver', messages: node.log.messages })
  await eventually(() => texts(anna)).toEqual(['forged', 'pay 100'])
  expect((await view(anna)).messages.find((message) => message.seq === seq)?.at).toBe(at)
  node.broadcast({ type: 'listChanged' })
  await eventually(async () => (await view(anna)).conversation.read).toBeGreaterThanOrEqual(seq)
  expect([events, consumed]).toEqual([
    ['plain', 'pay 100'],
    ['plain', 'pay 100'],
  ])
})

test('a message that claims to be deleted has no text in its event', async () => {
  const { anna } = await startVerified()
  const { handshake, message } = await forgeDevice()
  const received: string[] = []
  anna.on('message', ({ message }) => received.push(message.text))
  await deliver(anna, handshake, { ...message, deleted: true })
  await eventually(() => received).toEqual([''])
})

test('a message of an own unapproved device is marked once the user has verified anyone', async () => {
  const { anna, ben } = await start()
  await send(await signIn('anna'), 'mine')
  const isMarked = async () =>
    (await view(anna)).messages.find(({ text }) => text === 'mine')?.unapprovedDevice
  await eventually(() => texts(anna)).toContain('mine')
  expect(await isMarked()).toBeUndefined()
  await anna.encryption.verify(
    peerOf(anna),
    (await ben.encryption.safetyNumber(peerOf(ben), 'anna'))!,
    'ben',
  )
  await eventually(isMarked).toBe(true)
})
