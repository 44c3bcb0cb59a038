// Attacks of a node on whole clients that have verified each other.

import { initializeEpoch } from 'ts-mls/keySchedule.js'
import { createSecretTree } from 'ts-mls/secretTree.js'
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
} from '../keys/fake-clients.js'
import type { StoredGroup } from '../keys/group-state.js'
import * as mls from '../keys/mls.js'
import { suite } from '../keys/suite.js'
import type { EncryptedPayload, Message, OutgoingMessage } from '../records.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import { encodeBody, type ClientFrame } from '../wire.js'

const FORGED_DEVICE = '00000000000000ff'

/** Returns anna's client and store, after she has verified ben and he has gone offline. */
async function startVerified(members?: string[]) {
  const storage = memoryStorage()
  const { anna, ben } = await start(members, storage)
  await anna.verify(peerOf(anna), (await ben.safetyNumber(peerOf(ben), 'anna'))!, 'ben')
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

/** Appends an entry in any user's name, without delivering it. */
function append(sender: string, sealed: EncryptedPayload): Message {
  node.log.append('ben', FORGED_DEVICE, { ...draft(''), sealed })
  return Object.assign(node.log.messages.at(-1)!, { sender })
}

/** Replaces the group with one of anna's device and a forged one of `user`, which then writes. Nothing is delivered. */
async function forgeGroup(user: string) {
  const { id, epoch, packages } = node.log
  const own = await mls.newPackage(
    { user, device: FORGED_DEVICE },
    await mls.newSigner(),
    Date.now(),
  )
  const invited = await mls.verifyPackage(packages.get('anna/0000000000000001')!, Date.now())
  const { next: group, commit } = await mls.prepareCommit(
    await mls.create(id, own, epoch),
    [],
    [invited!],
  )
  const handshake = append('ben', {
    epoch,
    handshake: { ...commit, commit: new Uint8Array(), change: 0 },
  })
  const outgoing = draft('forged')
  const { bytes } = await mls.encrypt(
    group,
    new TextEncoder().encode(outgoing.id),
    encodeBody(outgoing),
  )
  return { group, handshake, message: append(user, { epoch: epoch + 1, message: bytes }) }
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

test('a removal that leaves a device alone still locks the removed one out', async () => {
  const { anna, storage } = await startVerified()
  node.log.packages.delete('ben/0000000000000002')
  const { group, handshake, message } = await forgeGroup('eve')
  await deliver(anna, handshake, message)
  await send(anna, 'secret')
  await anna.close()

  // Both are public, in the GroupInfo.
  const rows = await withStore(storage, (store) => store.keys())
  const { groupContext, ratchetTree } = (rows.find(({ id }) => id === node.log.id) as StoredGroup)
    .group!
  const zeros = new Uint8Array(32)
  const { keySchedule, encryptionSecret } = await initializeEpoch(
    group.keySchedule.initSecret,
    zeros,
    groupContext,
    zeros,
    suite.kdf,
  )
  const guessed = {
    ...group,
    groupContext,
    ratchetTree,
    keySchedule,
    secretTree: await createSecretTree(2, encryptionSecret, suite.kdf),
  }
  const read = await mls.open(guessed, node.log.messages.at(-1)!.sealed!.message!).then(
    ({ content }) => new TextDecoder().decode(content),
    () => undefined,
  )
  expect(read).toBeUndefined()
})

test.each(['nothing', 'a parent', 'a leaf'])(
  'a Welcome is accepted only if no key would outlast its author: planted in %s',
  async (planted) => {
    await startNode()
    const newPackage = async (user: string) =>
      mls.newPackage({ user, device: FORGED_DEVICE }, await mls.newSigner(), Date.now())
    const offer = async ({ bytes }: mls.OwnKeyPackage) =>
      (await mls.verifyPackage(bytes, Date.now()))!
    const others = await Promise.all(
      ['ben', 'carl', 'dora'].map((user) => newPackage(user).then(offer)),
    )
    const { next: group } = await mls.prepareCommit(
      await mls.create(node.log.id, await newPackage('eve')),
      [],
      others,
    )
    // Removing eve, at leaf 0, blanks neither carl's leaf nor its parent.
    const hpkePublicKey = (await newPackage('eve')).open.initKey
    if (planted === 'a parent')
      group.ratchetTree[5] = {
        nodeType: 'parent',
        parent: { hpkePublicKey, parentHash: new Uint8Array(), unmergedLeaves: [] },
      }
    if (planted === 'a leaf')
      group.ratchetTree[4] = {
        nodeType: 'leaf',
        leaf: { ...others[1]!.open.leafNode, hpkePublicKey },
      }
    const anna = await newPackage('anna')
    const { commit } = await mls.prepareCommit(group, [], [await offer(anna)])
    const joined = mls.join(node.log.id, commit.welcome, [anna])
    if (planted === 'nothing') expect(await joined).toBeDefined()
    else await expect(joined).rejects.toThrow(/parent hash|signature/i)
  },
)

test('a refusal that overtakes the first attempt does not make the second one plaintext', async () => {
  const { anna, storage } = await startVerified()
  await anna.close()
  await withStore(storage, (store) => store.enqueue(draft('secret')))
  const { handshake } = await forgeGroup('ben')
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

test('a third user cannot write in a direct conversation', async () => {
  const { anna } = await startVerified()
  const { handshake, message } = await forgeGroup('eve')
  await deliver(anna, handshake, message)
  expect(await texts(anna)).toEqual(['first', '(forged)'])
})

test('a node cannot choose where the reply to a decrypted message goes', async () => {
  const { anna } = await startVerified()
  const { handshake, message } = await forgeGroup('ben')
  await deliver(anna, handshake, { ...message, peer: { kind: 'group', name: 'unencrypted' } })
  expect((await view(anna)).messages.at(-1)).toMatchObject({
    encryption: 'opened',
    peer: peerOf(anna),
  })
})

test('the conversation list cannot change whom a conversation is with', async () => {
  const { anna, storage } = await startVerified()
  const { conversation } = await view(anna)
  await anna.close()
  await withStore(storage, async (store) => {
    await store.mergeList([{ ...conversation, peer: { kind: 'direct', name: 'eve' } }])
    expect((await store.conversation(conversation.id))?.peer).toEqual(conversation.peer)
  })
})

test('plaintext stays hidden after signing in again, and there is no false warning', async () => {
  const { anna, storage } = await startVerified()
  await anna.close()
  await withStore(storage, (store) => store.clearSession())
  node.log.packages.delete('anna/0000000000000001')
  node.log.messages.push(plaintext(3))
  const back = await signIn('anna', storage)
  await send(back, 'back')
  await eventually(() => texts(back)).toHaveLength(3)
  expect(await texts(back)).toEqual(['first', '(clear)', 'back'])
  expect((await back.verifications(peerOf(back)).load()).verified).toBe(true)
})

test.each(['anna', 'ben'] as const)(
  'plaintext after a message of %s is hidden, even if the handshake got no number',
  async (sender) => {
    await startNode()
    const clients = { anna: await signIn('anna'), ben: await signIn('ben') }
    const store = node.log.append.bind(node.log)
    vi.spyOn(node.log, 'append').mockImplementationOnce((...args) => {
      store(...args)
      return 0
    })
    await clients.anna.encrypt(peerOf(clients.anna))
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
  await anna.safetyNumber(peerOf(anna), 'ben')
  await anna.keyBackup.wouldLoseHistory()
  node.log.packages.delete('ben/0000000000000003')
  const laptop = await signIn('anna')
  await laptop.keyBackup.unlock(recoveryKey)
  const state = async () => (await laptop.verifications(peerOf(laptop)).load()).members[0]?.state
  await eventually(state).toBe('changed')
})
