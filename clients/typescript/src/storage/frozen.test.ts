// Tests the compatibility promise: this build opens the data that each release stored.
//
// `frozen/VERSION.json` has the raw rows of one device. A fixture never changes: if a test here
// fails, the code needs a migration. To add the fixture of a new version, extend the scenario in
// frozen-fixture.ts and run `SYNOD_FREEZE=1 npx vitest run src/storage/frozen.test.ts`. The keys in
// a fixture protect nothing else.
//
// Tokens, key packages and messages expire, so the tests set the clock to the time when their
// fixture was written.

import 'fake-indexeddb/auto'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { IDBFactory } from 'fake-indexeddb'
import { openDB } from 'idb'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { createClient, type Client } from '../client.js'
import { connect } from '../connection.js'
import { directCluster, groupCluster } from '../keys/fake-cluster.js'
import { runUntilIdle, TestDevice } from '../keys/fake-device.js'
import { FakeNode } from '../keys/fake-node.js'
import { isLoaded } from '../list/state.js'
import { findConversation } from '../push.js'
import { isHandshake } from '../records.js'
import { Store } from '../store.js'
import { openTables } from '../tables.js'
import type { ClientOptions } from '../types.js'
import {
  BEN,
  FILE_URI,
  idOf,
  mapStore,
  NEWS,
  ORIGIN,
  parseFixture,
  PLANS,
  TEAM,
  writeFixture,
  type Fixture,
} from './frozen-fixture.js'
import { indexedDbStorage } from './indexed-db.js'
import { keyValueStorage } from './key-value.js'
import type { ClientStorage } from './storage.js'

vi.mock('../connection.js', () => ({ connect: vi.fn() }))

const DIRECTORY = new URL('frozen/', import.meta.url)

// This test runs even when no fixture is being saved. That keeps the scenario working until the
// next release needs it.
test('this version writes a fixture', async () => {
  const node = new FakeNode(directCluster())
  vi.mocked(connect).mockImplementation(async () => node.connect())
  vi.stubGlobal('fetch', node.fetch)
  const fixture = await writeFixture(node)
  const parsed = parseFixture(fixture)
  await expectKeysToContinue(parsed, await STORAGES['key-value']!(parsed))
  if (process.env.SYNOD_FREEZE !== '1') return
  const { version } = JSON.parse(
    readFileSync(new URL('../../package.json', import.meta.url), 'utf8'),
  )
  // The `wx` flag makes this fail if this version already has a fixture.
  writeFileSync(new URL(`${version}.json`, DIRECTORY), fixture, { flag: 'wx' })
})

afterEach(() => {
  vi.useRealTimers()
  vi.unstubAllGlobals()
})

async function loadDatabase(
  { indexedDb: { version, stores } }: Fixture,
  name = 'synod',
): Promise<void> {
  vi.stubGlobal('indexedDB', new IDBFactory())
  const db = await openDB(name, version, {
    upgrade(db) {
      for (const [table, rows] of Object.entries(stores)) {
        const store = db.createObjectStore(table)
        for (const [key, row] of Object.entries(rows)) void store.put(row, key)
      }
    },
  })
  db.close()
}

/**
 * Each function loads a fixture's raw data, and returns this build's storage on top of that data.
 */
const STORAGES: Record<string, (fixture: Fixture) => Promise<ClientStorage>> = {
  IndexedDB: (fixture) => loadDatabase(fixture).then(() => indexedDbStorage('synod')),
  'key-value': async ({ keyValue }) => keyValueStorage(mapStore(new Map(Object.entries(keyValue)))),
}

const DEVICE = '0000000000000003'

/**
 * Checks that the stored keys can still decrypt a message, follow a commit, accept a Welcome and
 * finish a handshake.
 */
async function expectKeysToContinue(fixture: Fixture, storage: ClientStorage): Promise<void> {
  const plans = groupCluster(['anna', 'ben'], PLANS.name)
  const anna = new TestDevice(plans, 'anna', DEVICE, storage)
  await anna.batch(async (keys) => {
    const opened = await keys.decryptIncoming(fixture.undelivered)
    expect(opened.map(({ text, encryption }) => text || encryption)).toEqual([
      'same epoch',
      'keys',
      'next epoch',
      'beginning',
      'new group',
    ])
  })
  await anna.send()
  expect([plans.epoch, await anna.state()]).toEqual([1, 'joined'])
  anna.close()
}

const FILES = readdirSync(DIRECTORY).filter((name) => name.endsWith('.json'))

test('the first release has its fixture', () => {
  expect(FILES).toContain('0.1.0.json')
})

describe.each(FILES)('%s', (name) => {
  // Users have an identity only since version 0.2. From then on, verifications refer to that
  // identity, and the key backup contains it.
  const hasIdentity = !name.startsWith('0.1.')
  // Before 0.3, MLS groups were stored in the format of another library. Such groups are not
  // converted.
  const hasOldGroups = /^0\.[12]\./.test(name)
  let fixture: Fixture
  beforeEach(() => {
    fixture = parseFixture(readFileSync(new URL(name, DIRECTORY), 'utf8'))
    vi.useFakeTimers({ toFake: ['Date'], now: fixture.writtenAt })
    const offline = () => Promise.reject(new TypeError('fetch failed'))
    vi.mocked(connect).mockImplementation(offline)
    vi.stubGlobal('fetch', offline)
  })

  test('a service worker finds a conversation before any page has upgraded the database', async () => {
    await loadDatabase(fixture)
    expect(await findConversation(idOf(BEN))).toEqual({ peer: BEN, kind: 'direct', title: 'Ben' })
  })

  test.each<[string, string, ClientOptions]>([
    ['synod', ORIGIN, { url: ORIGIN }],
    [`synod ${ORIGIN} anna`, 'https://app', { url: ORIGIN, userId: 'anna', token: () => '' }],
  ])('a browser opens the database "%s" by default', async (database, origin, options) => {
    await loadDatabase(fixture, database)
    vi.stubGlobal('location', { origin })
    vi.stubGlobal('document', new EventTarget())
    vi.stubGlobal('addEventListener', () => {})
    // Another tab holds every lock.
    vi.stubGlobal('navigator', {
      locks: {
        request: () => new Promise(() => {}),
        query: async () => ({ held: [], pending: [] }),
      },
    })
    const client = await createClient(options)
    expect(client.userId).toBe('anna')
    await client.close()
  })

  describe.each(Object.entries(STORAGES))('%s', (_, load) => {
    let storage: ClientStorage
    let store: Store
    let client: Client | undefined
    beforeEach(async () => {
      storage = await load(fixture)
      store = new Store(storage)
    })
    afterEach(async () => {
      await client?.close()
    })

    test('an offline client shows its content', async () => {
      client = await createClient({ url: ORIGIN, storage })
      expect(client.userId).toBe('anna')
      const team = await client.timeline(TEAM).load()
      expect(team.conversation).toMatchObject({
        kind: 'group',
        title: 'Team',
        role: 'admin',
        retention: 86_400,
        custom: { topic: 'work' },
        pinned: true,
        muted: true,
        draft: 'unfinished',
        last: 3,
        read: 1,
        unread: 1,
        deliveredToAll: 2,
        readByAll: 1,
      })
      expect(team.messages).toMatchObject([
        {
          seq: 1,
          sender: 'carl',
          messageId: 'm1',
          text: 'hello',
          edits: 1,
          mentions: ['anna'],
          reactions: [{ user: 'carl', text: '🎉' }],
        },
        {
          text: 'file',
          replyTo: 1,
          uris: [FILE_URI],
          attachments: [{ name: 'a.txt', size: 6 }],
          reactions: [{ user: 'anna', text: '👀' }],
        },
        { text: '', deleted: true },
      ])
      expect(team.changes.map(({ what }) => what.kind)).toEqual([
        'renamed',
        'role',
        'added',
        'removed',
        'retention',
      ])
      expect(team.pending).toMatchObject([
        { status: 'failed', problem: { code: 'too_large' } },
        { status: 'sending' },
        { status: 'queued', files: [{ name: 'b.txt' }] },
      ])
      expect(
        (await client.conversations.load()).conversations.find(({ id }) => id === idOf(NEWS)),
      ).toMatchObject({ kind: 'channel', last: 9, read: 4, canPost: false })

      const ben = await client.timeline(BEN).load()
      const messages = ben.messages.filter((message) => !isHandshake(message))
      expect(messages).toMatchObject([
        { encryption: 'before' },
        {
          encryption: 'opened',
          text: 'final',
          custom: { order: 1 },
          reactions: [{ user: 'ben', text: '👍' }],
        },
        { encryption: 'opened', text: 'reply', reactions: [{ user: 'anna', text: '🙂' }] },
      ])
      expect(ben).toMatchObject({
        conversation: { encrypted: true },
        pending: [{ text: 'sealed', status: 'sending' }],
        replyCounts: { [messages[1]!.seq]: 1 },
      })
      if (!hasOldGroups)
        expect((await client.encryption.verifications(BEN).load()).members).toMatchObject([
          { userId: 'ben', state: 'verified' },
        ])
      expect(await client.keyBackup.load()).toMatchObject({
        state: 'active',
        damaged: 1,
      })
      expect((await client.blocks.load()).users).toEqual(['eve'])
      expect(await (await client.profiles.avatar({ userId: 'ben', avatar: 'v1' }))?.text()).toBe(
        'image',
      )
      if (!storage.skipsFileCache)
        expect(await (await client.files.download(FILE_URI)).text()).toBe('cached')
    })

    test('the session, the outbox and the key backup continue', async () => {
      await store.migrate()
      expect(await store.account.session()).toMatchObject({
        user: 'anna',
        device: '0000000000000003',
        access: 'anna/0000000000000003',
        refresh: 'refresh',
      })
      expect([await store.account.resumeToken(), isLoaded(await store.list.state())]).toEqual([
        'resume',
        true,
      ])
      expect(await store.account.installationId()).toBe(fixture.indexedDb.stores.meta!.installation)
      expect(await store.account.list('invitations')).toMatchObject([
        { groupId: 'team', token: 'token' },
      ])
      expect(await store.keys.requests()).toMatchObject([{ id: idOf(PLANS), peer: PLANS }])

      await store.outbox.enqueue({
        id: 'new',
        conversation: idOf(TEAM),
        peer: TEAM,
        text: 'new',
        replyTo: 0,
        files: [],
        at: 0,
      })
      const { messages, ops } = await store.outbox.all()
      expect(messages).toMatchObject([
        { id: 'failed' },
        { id: 'sending', order: 1, tried: true },
        { id: 'queued', order: 2, files: [{ upload: { at: '/v1/uploads/1' } }] },
        { id: 'sealed', order: 3, sealed: { epoch: 2, message: expect.any(Uint8Array) } },
        { id: 'relation', order: 4, relation: { kind: 'reaction' } },
        { id: 'new', order: 3 },
      ])
      expect(await messages[2]!.files[0]!.blob!.text()).toBe('unsent')
      expect(ops).toMatchObject([{ id: 'operation', seq: 2, kind: 'react' }])

      const anna = new TestDevice(directCluster(), 'anna', DEVICE, storage)
      await anna.batch(async ({ keyring }) => {
        const keys = await keyring.call('deriveBackupKeys', fixture.recoveryKey)
        expect(await store.backup.state()).toMatchObject({ keys })
        const identities = await keyring.call('identitiesToUpload', keys)
        expect(identities.map(({ id }) => id)).toEqual(
          hasIdentity ? ['i/anna', 'i/ben'] : ['i/ben'],
        )
      })
      expect(await store.backup.progress()).toMatchObject({ pending: hasIdentity ? 6 : 5 })
      const uploads = (await store.backup.nextUploads()).map(({ content }) => content)
      const bodies = ['anna', 'anna', 'ben', 'ben'].map((sender) => ({
        sender,
        body: expect.any(Uint8Array),
      }))
      expect(uploads).toMatchObject(bodies)
      expect(await store.backup.nextUndecrypted('~')).toEqual({
        conversation: idOf(BEN),
        first: 2,
        last: 2,
      })
    })

    // Version 0.3 converted the keys when it opened a store, but the list only when it was shown.
    test('the list is converted even if the keys already are', async () => {
      await storage.transaction('write', (tx) => tx.put('meta', 'keysConverted', true))
      await store.migrate()
      const { list, rows } = await store.list.window({ filter: {}, limit: 10, since: Infinity })
      expect(isLoaded(list)).toBe(true)
      expect(rows.map(({ id }) => id)).toContain(idOf(TEAM))
    })

    // The fixture of 0.1.0 has no `earlyChanges` row, so this test spells out the row in its stored
    // format.
    test('a change that overtook an acknowledgement is applied', async () => {
      const conversation = idOf(TEAM)
      const row = [
        { conversation, number: 9, after: 4, by: 'carl', at: 2, what: { kind: 'deleted', seq: 4 } },
      ]
      await storage.transaction('write', (tx) => tx.put('meta', 'earlyChanges', row))
      await store.record([{ type: 'stored', id: 'sending', seq: 4, at: 1, order: 1 }], 'anna', '')
      expect(await store.history.latest(conversation, 1)).toMatchObject([
        { messageId: 'sending', deleted: true, text: '' },
      ])
    })

    test('deleting an encrypted edit and a reaction reverts their target', async () => {
      const conversation = idOf(BEN)
      const relations = (await store.history.latest(conversation, 10)).filter(
        ({ relation }) => relation,
      )
      const changes = relations.map(({ seq, sender }, at) => ({
        conversation,
        number: at + 1,
        after: 0,
        by: sender,
        at: 0,
        what: { kind: 'deleted' as const, seq },
      }))
      await store.record([{ type: 'changes', changes }], 'anna', '')
      expect(
        await store.history.latest(conversation, 1, relations[0]!.relation!.seq + 1),
      ).toMatchObject([{ text: 'draft', edits: 0, reactions: [] }])
    })

    test.skipIf(hasOldGroups)('the keys continue', () => expectKeysToContinue(fixture, storage))

    test.runIf(hasOldGroups)(
      'the device joins its group again, with its signature key and all that it trusts',
      async () => {
        const log = directCluster()
        const warning = { user: 'ben', device: '00000000000000ee', key: 'ee'.repeat(32) }
        // No fixture has a warning, so this adds one in the form of version 0.2.
        await storage.transaction('write', async (raw) => {
          const { conversations } = openTables(raw)
          await conversations.put({
            ...(await conversations.get(log.id))!,
            unapprovedDevices: [warning],
          })
        })
        await store.migrate()
        // Ben's second device, which he has not approved, made the last handshake.
        const last = fixture.undelivered[1]!
        log.epoch = last.sealed!.epoch
        log.append(last.sender, last.device!, { ...last, id: last.messageId })
        const anna = new TestDevice(log, 'anna', DEVICE, storage)
        await runUntilIdle(anna)
        expect(await anna.state()).toBe('joined')
        expect(
          log.messages[1]!.sealed!.handshake!.commit,
          'it did not reset the group',
        ).not.toHaveLength(0)

        const rows = Object.values(fixture.indexedDb.stores.keys!) as {
          signer?: { publicKey: Uint8Array }
        }[]
        const { publicKey } = rows.find(({ signer }) => signer)!.signer!
        expect(Buffer.from(log.packages.get(`anna/${DEVICE}`)!).indexOf(publicKey)).toBeGreaterThan(
          0,
        )
        expect((await store.keys.verifications(log.id)).members).toMatchObject([
          { userId: 'ben', state: hasIdentity ? 'unapproved' : 'changed' },
        ])
        if (!hasIdentity) return
        expect((await store.keys.identity()).state).toBe('approved')
        const warnings = (await store.conversations.get(log.id))!.unapprovedDevices!
        expect(warnings.map(({ device }) => device).sort()).toEqual([last.device, warning.device])
      },
    )
  })
})
