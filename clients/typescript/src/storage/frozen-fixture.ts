// Test support: the file format of frozen.test.ts's fixtures, and the scenario that writes one. The
// format does not use codec.ts, which is itself under test.

import { openDB } from 'idb'
import { expect } from 'vitest'
import { createClient, type Client } from '../client.js'
import type { StoreRecord } from '../core.js'
import { localProblem } from '../errors.js'
import { deriveConversationId, direct, group, type Peer } from '../ids.js'
import { groupCluster, type FakeCluster } from '../keys/fake-cluster.js'
import { runUntilIdle, TestDevice } from '../keys/fake-device.js'
import type { FakeNode } from '../keys/fake-node.js'
import { newConversation, type Change, type EncryptedPayload, type Message } from '../records.js'
import { Store } from '../store.js'
import { indexedDbStorage } from './indexed-db.js'
import { keyValueStorage, type KeyValueStore } from './key-value.js'
import { memoryStorage } from './memory.js'
import { TABLES, type ClientStorage, type Table } from './storage.js'

/** The stored data of Anna's device, and the other values that the test needs. */
export interface Fixture {
  writtenAt: number
  recoveryKey: string
  safetyNumber: string
  /** Ciphertexts that the device has not received. */
  undelivered: Message[]
  /** The rows of each object store, by key. */
  indexedDb: { version: number; stores: Record<string, Record<string, unknown>> }
  /**
   * The items of the key-value storage. The last transaction's writes are only in the storage's
   * journal and are not applied yet, as after a crash.
   */
  keyValue: Record<string, string>
}

export const ORIGIN = 'https://node'
/** An encrypted conversation. */
export const BEN = direct('ben')
/** A conversation that is not encrypted. */
export const TEAM = group('team')
export const NEWS = group('news')
/** A conversation whose first handshake has been sent but not answered. */
export const PLANS = group('plans')
export const FILE_URI = `/asset/${'0f'.repeat(16)}`
export const idOf = (peer: Peer) => deriveConversationId('anna', peer)

export function mapStore(items: Map<string, string>): KeyValueStore {
  return {
    getAllKeys: () => [...items.keys()],
    getItem: (key) => items.get(key),
    setItem: (key, value) => items.set(key, value),
    removeItem: (key) => items.delete(key),
  }
}

/** Converts values that JSON cannot represent to `{ $: type, value }`. */
async function toPlain(value: unknown): Promise<unknown> {
  if (value === undefined) return { $: 'undefined' }
  if (typeof value === 'bigint') return { $: 'bigint', value: String(value) }
  if (typeof value === 'number' && !Number.isFinite(value))
    return { $: 'number', value: String(value) }
  if (typeof value !== 'object' || value === null) return value
  if (value instanceof Uint8Array)
    return { $: 'bytes', value: Buffer.from(value).toString('base64') }
  if (value instanceof Blob)
    return {
      $: 'blob',
      value: [await toPlain(new Uint8Array(await value.arrayBuffer())), value.type],
    }
  if (value instanceof Map) return { $: 'map', value: await toPlain([...value]) }
  if (Array.isArray(value)) return Promise.all(Array.from(value, toPlain))
  expect(Object.prototype.toString.call(value)).toBe('[object Object]')
  return Object.fromEntries((await toPlain(Object.entries(value))) as [string, unknown][])
}

function fromPlain(plain: unknown): unknown {
  if (typeof plain !== 'object' || plain === null) return plain
  if (Array.isArray(plain)) return plain.map(fromPlain)
  if (!('$' in plain))
    return Object.fromEntries(fromPlain(Object.entries(plain)) as [string, unknown][])
  const value = fromPlain((plain as { value?: unknown }).value) as never
  switch (plain.$) {
    case 'undefined':
      return undefined
    case 'bigint':
      return BigInt(value)
    case 'number':
      return Number(value)
    case 'bytes':
      return new Uint8Array(Buffer.from(value, 'base64'))
    case 'blob':
      return new Blob([value[0]], { type: value[1] })
    case 'map':
      return new Map(value)
    default:
      throw new Error(`the fixture has the unknown type ${plain.$}`)
  }
}

export function parseFixture(text: string): Fixture {
  return fromPlain(JSON.parse(text)) as Fixture
}

/** Formats a fixture as JSON, with each row on its own line. */
function format(plain: unknown, depth = 0): string {
  if (depth === 4 || typeof plain !== 'object' || plain === null || Array.isArray(plain))
    return JSON.stringify(plain)
  const lines = Object.entries(plain).map(
    ([key, value]) =>
      `${'  '.repeat(depth + 1)}${JSON.stringify(key)}: ${format(value, depth + 1)}`,
  )
  return `{\n${lines.join(',\n')}\n${'  '.repeat(depth)}}`
}

/**
 * Returns the text of the fixture for this build. The clients that it starts must be able to reach
 * `node`, which serves the conversation with Ben.
 */
export async function writeFixture(node: FakeNode): Promise<string> {
  const storage = indexedDbStorage('freeze')
  const { undelivered, ...secrets } = await writeEncrypted(node, storage)
  const store = new Store(storage)
  await writeUnencrypted(store)
  await writePendingKeys(storage, node.log)
  undelivered.push(...(await inviteToGroup(node.log)))
  storage.close()
  const indexedDb = await dumpDatabase('freeze')
  for (const table of TABLES)
    expect(indexedDb.stores[table], `the scenario must fill the table ${table}`).not.toEqual({})
  const fixture: Fixture = {
    writtenAt: Date.now(),
    ...secrets,
    undelivered,
    indexedDb,
    keyValue: await copyToKeyValue(indexedDb.stores),
  }
  return `${format(await toPlain(fixture))}\n`
}

/**
 * Writes the encrypted part of the fixture. It runs whole clients to do so, so that the stored keys
 * are those of a real conversation.
 */
async function writeEncrypted(
  node: FakeNode,
  storage: ClientStorage,
): Promise<Pick<Fixture, 'recoveryKey' | 'safetyNumber' | 'undelivered'>> {
  const eventually = <T>(read: () => T) => expect.poll(read, { timeout: 40_000, interval: 20 })
  const clients: Client[] = []
  const signIn = async (user: string, storage = memoryStorage()) => {
    const client = await createClient({ url: ORIGIN, storage })
    await client.signIn(user, 'password')
    await eventually(() => node.log.packages.size).toBe(clients.push(client))
    return client
  }
  const toAnna = direct('anna')
  const ben = await signIn('ben')
  const first = await signIn('anna')
  await ben.encryption.enable(toAnna)
  await ben.send(toAnna, 'before this device')
  const anna = await signIn('anna', storage)
  const view = () => anna.timeline(BEN).load()
  await eventually(async () => (await ben.timeline(toAnna).load()).conversation.last).toBe(3)
  await eventually(async () =>
    (await view()).messages.map(({ encryption }) => encryption),
  ).toContain('before')
  const own = await anna.send(BEN, 'draft', { custom: { order: 1 } })
  await anna.messages.edit(own, 'final')
  await ben.send(toAnna, 'reply', { thread: own.seq })
  await eventually(
    async () =>
      (await ben.timeline(toAnna).load()).messages.find(({ seq }) => seq === own.seq)?.text,
  ).toBe('final')
  await ben.messages.react(own, '👍')
  await eventually(async () => (await view()).conversation.last).toBe(node.log.messages.length)
  await first.identity.approve((await anna.identity.refresh()).approvalCode!)
  await anna.identity.approved()
  const safetyNumber = (await anna.encryption.safetyNumber(BEN))!
  await anna.encryption.verify(BEN, safetyNumber)
  node.isQuotaUsed = true
  const recoveryKey = await anna.keyBackup.create()
  await anna.keyBackup.wouldLoseHistory()
  await anna.close()

  const delivered = node.log.messages.length
  await ben.send(toAnna, 'same epoch')
  const late = await signIn('ben')
  await late.send(toAnna, 'next epoch')
  await Promise.all(clients.map((client) => client.close()))
  return { recoveryKey, safetyNumber, undelivered: node.log.messages.slice(delivered) }
}

async function writeUnencrypted(store: Store): Promise<void> {
  const conversation = idOf(TEAM)
  const at = Date.now()
  const { device } = (await store.account.session())!
  const record = (...entries: StoreRecord[]) => store.record(entries, 'anna', device)
  const message = (seq: number, rest: Partial<Message>): Message => ({
    conversation,
    seq,
    sender: 'carl',
    peer: TEAM,
    messageId: `m${seq}`,
    at,
    text: '',
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    chain: `c${seq}`,
    ...rest,
  })
  const whats: Change['what'][] = [
    { kind: 'edited', seq: 1, text: 'hello' },
    { kind: 'reacted', seq: 1, text: '🎉' },
    { kind: 'deleted', seq: 3 },
    { kind: 'renamed', name: 'Team' },
    { kind: 'role', member: 'anna', role: 2 },
    { kind: 'added', members: ['dora'] },
    { kind: 'removed', member: 'dora' },
    { kind: 'retention', seconds: 86_400 },
  ]
  await store.conversations.addGroup({
    ...newConversation(conversation, TEAM),
    title: 'Team',
    memberCount: 2,
    pinned: true,
    muted: true,
    custom: { topic: 'work' },
  })
  const attachments = [{ asset: '0f'.repeat(16), name: 'a.txt', type: 'text/plain', size: 6 }]
  await record(
    {
      type: 'messages',
      messages: [
        message(1, { text: 'helo', mentions: ['anna'] }),
        message(2, { text: 'file', replyTo: 1, uris: [FILE_URI], attachments }),
        message(3, { text: 'regretted' }),
      ],
    },
    {
      type: 'changes',
      changes: whats.map((what, index) => ({
        conversation,
        number: index + 1,
        after: 3,
        by: 'carl',
        at,
        what,
      })),
    },
    { type: 'read', conversation, seq: 1, acknowledged: true },
    { type: 'status', conversation, delivered: 2, read: 1, unreadable: [] },
    {
      type: 'heads',
      heads: [{ conversation: idOf(NEWS), group: NEWS.name, last: 9, lastChange: 2, read: 4 }],
      at,
    },
    { type: 'resume', token: 'resume' },
  )
  const file = {
    name: 'b.txt',
    type: 'text/plain',
    size: 6,
    blob: new Blob(['unsent'], { type: 'text/plain' }),
  }
  for (const id of ['failed', 'sending', 'queued'])
    await store.outbox.enqueue({
      id,
      conversation,
      peer: TEAM,
      text: id,
      replyTo: 0,
      files: id === 'queued' ? [file] : [],
      at,
    })
  await record(
    { type: 'failed', id: 'failed', problem: localProblem('too_large', 'Too large.') },
    { type: 'renumber', conversation, next: 1 },
    { type: 'tried', id: 'sending' },
  )
  await store.outbox.saveUploadState('queued', 0, { at: '/v1/uploads/1', key: '' })
  await store.outbox.enqueueOp({ id: 'operation', conversation, seq: 2, kind: 'react', text: '👀' })
  await store.conversations.saveDraft(conversation, TEAM, { text: 'unfinished' })
  await store.files.put(FILE_URI, new Blob(['cached'], { type: 'text/plain' }), at)
  await store.profiles.put('anna', [
    { userId: 'ben', profile: { userId: 'ben', displayName: 'Ben', avatar: 'v1' }, fetchedAt: at },
  ])
  await store.profiles.putImage('ben', 'v1', new Blob(['image'], { type: 'image/png' }))
  await store.account.updateList('blocked', () => ['eve'])
  await store.account.updateList('invitations', () => [
    { groupId: TEAM.name, token: 'token', expiresAt: at + 86_400_000 },
  ])
  await store.account.installationId()
  const { keyId } = ((await store.backup.state()) as { keys: { keyId: string } }).keys
  await store.backup.addDownloads(keyId, 'anna', [{ id: 'v/damaged', content: undefined }])
}

/**
 * Leaves three unanswered items in the storage: an encrypted message, a relation and a handshake.
 */
async function writePendingKeys(storage: ClientStorage, log: FakeCluster): Promise<void> {
  const store = new Store(storage)
  const { device } = (await store.account.session())!
  const plans = groupCluster(['anna', 'ben'], PLANS.name, new Map(log.packages))
  const anna = new TestDevice(plans, 'anna', device, storage)
  await store.outbox.enqueue({
    id: 'sealed',
    conversation: log.id,
    peer: BEN,
    text: 'sealed',
    replyTo: 0,
    files: [],
    at: Date.now(),
  })
  await anna.batch(async (keys) => {
    const sealed = (await keys.encrypt(
      (await store.outbox.all()).messages.at(-1)!,
    )) as EncryptedPayload
    await store.record(
      [
        { type: 'tried', id: 'sealed' },
        { type: 'encrypted', id: 'sealed', sealed },
      ],
      'anna',
      device,
    )
  })
  const reply = (await store.history.latest(log.id, 10)).find(({ text }) => text === 'reply')!
  await store.outbox.enqueueOp({
    id: 'relation',
    conversation: log.id,
    seq: reply.seq,
    kind: 'react',
    text: '🙂',
  })
  await store.encryptionRequests.add(plans.id, PLANS)
  anna.encrypt()
  await anna.request()
  anna.close()
}

/** Returns a Welcome for the published key packages, and a message after it. */
async function inviteToGroup(log: FakeCluster): Promise<Message[]> {
  const invited = groupCluster(['anna', 'carl'], 'crew', new Map(log.packages))
  const carl = new TestDevice(invited, 'carl', '00000000000000ff')
  carl.encrypt()
  carl.enqueue('new group')
  await runUntilIdle(carl)
  return invited.messages
}

async function dumpDatabase(name: string): Promise<Fixture['indexedDb']> {
  const db = await openDB(name)
  const stores: Fixture['indexedDb']['stores'] = {}
  for (const table of db.objectStoreNames) {
    const values = await db.getAll(table)
    stores[table] = Object.fromEntries(
      (await db.getAllKeys(table)).map((key, at) => [key, values[at]]),
    )
  }
  db.close()
  return { version: db.version, stores }
}

async function copyToKeyValue(
  stores: Fixture['indexedDb']['stores'],
): Promise<Fixture['keyValue']> {
  const items = new Map<string, string>()
  let isCrashing = false
  const storage = keyValueStorage({
    ...mapStore(items),
    setItem(key, value) {
      if (isCrashing && key.includes('/row/')) throw new Error('crash')
      items.set(key, value)
    },
  })
  const copy = (tables: Table[]) =>
    storage.transaction('write', async (tx) => {
      for (const table of tables)
        for (const [key, row] of Object.entries(stores[table]!)) await tx.put(table, key, row)
    })
  await copy(TABLES.filter((table) => table !== 'files' && table !== 'changes')) // It caches no files.
  isCrashing = true
  await copy(['changes'])
  return Object.fromEntries(items)
}
