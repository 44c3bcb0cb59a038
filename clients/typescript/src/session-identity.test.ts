// Tests that no answer of a node changes a client's user or device, or erases its verifications.

import { afterEach, expect, onTestFinished, test, vi } from 'vitest'
import { createClient } from './client.js'
import * as connection from './connection.js'
import { deriveConversationId, deriveDeviceId, direct } from './ids.js'
import { createNetwork } from './network-browser.js'
import { newConversation } from './records.js'
import { RestClient } from './rest.js'
import { memoryStorage } from './storage/memory.js'
import type { ClientStorage } from './storage/storage.js'
import { Store, type Session } from './store.js'
import { openTables } from './tables.js'
import type { TokenProvider } from './types.js'

const ORIGIN = 'https://chat.example'
const PHONE = '0000000000000001'
const LAPTOP = '0000000000000002'
const TABLET = '0000000000000003'
const WITH_BEN = deriveConversationId('ann', direct('ben'))
const CONTACTS = [
  { user: 'ann', isOwn: true, approved: ['1/01'] },
  { user: 'ben', isOwn: false, approved: ['2/03'] },
]
const SECRET = { conversation: '', name: '01', value: Uint8Array.of(2) }
const WARNINGS = [{ user: 'ben', device: '9', key: '04' }]
const EXPIRED: Session = { user: 'ann', device: PHONE, access: 'a', refresh: 'r', renewAt: 0 }

const jwt = (claims: object) => `e30.${btoa(JSON.stringify({ sub: 'ann', ...claims }))}.`
const tokens = (userId: string, deviceId: string) => ({
  userId,
  deviceId,
  accessToken: jwt({ device: deviceId }),
  refreshToken: 'next',
  expiresAt: new Date(Date.now() + 3_600_000).toISOString(),
})
const currentDevice = (deviceId: string) => ({
  userId: 'ann',
  sessions: [{ deviceId, current: true }],
})

/**
 * Sets up a device on which Ann has an identity, has verified Ben, and has a warning about one of
 * his devices.
 */
async function annsDevice(session = EXPIRED, token?: TokenProvider) {
  const storage = memoryStorage()
  const store = new Store(storage)
  await store.account.signIn(session)
  await storage.transaction('write', async (raw) => {
    const tx = openTables(raw)
    for (const contact of CONTACTS) await tx.contacts.put(contact)
    await tx.secrets.put(SECRET)
    const row = newConversation(WITH_BEN, direct('ben'))
    await tx.conversations.put({ ...row, encrypted: true, unapprovedDevices: WARNINGS })
  })
  const rest = new RestClient(ORIGIN, store.account, {
    network: createNetwork(),
    provider: token && { userId: 'ann', token },
    exclusively: (body) => body(),
    onSessionChanged() {},
  })
  return { storage, store, rest }
}

async function expectTrustIsKept(storage: ClientStorage): Promise<void> {
  const store = new Store(storage)
  expect(await storage.transaction('read', (tx) => openTables(tx).contacts.getAll())).toEqual(
    CONTACTS,
  )
  expect((await store.keys.start()).secrets).toContainEqual(SECRET)
  expect(await store.conversations.get(WITH_BEN)).toMatchObject({
    encrypted: true,
    unapprovedDevices: WARNINGS,
  })
}

function answerWith(body: object, status = 200): void {
  vi.stubGlobal('fetch', () => Promise.resolve(Response.json(body, { status })))
}

afterEach(() => {
  vi.unstubAllGlobals()
  vi.restoreAllMocks()
})

test.each([
  ['ann', LAPTOP],
  ['eve', PHONE],
  ['eve', LAPTOP],
])('a refresh that names %s and device %s changes nothing', async (user, device) => {
  const { storage, store, rest } = await annsDevice()
  answerWith(tokens(user, device))
  await expect(rest.sessions.current()).rejects.toMatchObject({ code: 'session_mismatch' })
  expect(await store.account.session()).toEqual(EXPIRED)
  await expectTrustIsKept(storage)
})

test('a password sign-in that is answered for another user changes nothing', async () => {
  const { storage, store } = await annsDevice()
  await store.account.clearSession()
  answerWith(tokens('eve', LAPTOP))
  vi.spyOn(connection, 'connect').mockRejectedValue(new Error('offline'))
  const client = await createClient({ url: ORIGIN, storage })
  onTestFinished(() => client.close())
  await expect(client.signIn('ann', 'password')).rejects.toMatchObject({ code: 'session_mismatch' })
  expect(client.userId).toBeUndefined()
  await expectTrustIsKept(storage)
})

test.each(['zz', null])(
  'a sign-in that is answered with the device %s is refused',
  async (deviceId) => {
    const { rest } = await annsDevice()
    answerWith({ ...tokens('ann', LAPTOP), deviceId })
    await expect(rest.sessions.signIn('ann', 'password', '')).rejects.toMatchObject({
      code: 'unavailable',
    })
  },
)

test("a node cannot move an issuer's renewed token to another device", async () => {
  const claims = { iss: 'https://issuer.example', device: 'laptop' }
  const session = { ...EXPIRED, access: jwt(claims), refresh: '' }
  const { store, rest } = await annsDevice(session, () => jwt({ ...claims, jti: 2 }))
  answerWith(currentDevice(LAPTOP))
  await expect(rest.sessions.current()).rejects.toMatchObject({ code: 'session_mismatch' })
  expect(await store.account.session()).toEqual(session)
})

test('a device id is the documented hash of the user and the installation', () => {
  expect(deriveDeviceId('ann', 'laptop')).toBe('3faa8f901105bc5a')
})

test('a shared device becomes that of the installation, whose id then goes with each request', async () => {
  const session = { ...EXPIRED, access: jwt({}), refresh: '' }
  const { storage, store, rest } = await annsDevice(session, () => jwt({ jti: 2 }))
  const installation = await store.account.installationId()
  const named: (string | null)[] = []
  vi.stubGlobal('fetch', (_: string, { headers }: RequestInit) => {
    named.push(new Headers(headers).get('synod-device'))
    return Promise.resolve(Response.json(currentDevice(deriveDeviceId('ann', installation))))
  })
  await rest.call('get', '/v1/sessions')
  expect(named).toEqual([installation, installation])
  await expectTrustIsKept(storage)
})

test('the installation id is not sent with a token that names its device', async () => {
  const session = { ...EXPIRED, access: jwt({ device: 'phone' }), refresh: '' }
  const { rest } = await annsDevice(session, () => jwt({ device: 'phone', jti: 2 }))
  answerWith(currentDevice(PHONE))
  expect(await rest.sessions.current()).not.toHaveProperty('installation')
})

test('the cluster may know a user by another claim than "sub", but not by a name of its own', async () => {
  const { store, rest } = await annsDevice(EXPIRED, () => jwt({ oid: 'entra-7' }))
  await store.account.clear()
  answerWith({ ...currentDevice(PHONE), userId: 'eve' })
  await expect(rest.sessions.start()).rejects.toMatchObject({ code: 'session_mismatch' })
  answerWith({ ...currentDevice(PHONE), userId: 'entra-7' })
  await rest.sessions.start()
  expect(await store.account.session()).toMatchObject({ user: 'entra-7', subject: 'ann' })
  answerWith({}, 503)
  await rest.sessions.start() // It finds the stored session, and asks nobody.
})

test('a node cannot move a minted session to another device', async () => {
  const { store, rest } = await annsDevice({ ...EXPIRED, refresh: '' }, () => tokens('ann', LAPTOP))
  answerWith(currentDevice(TABLET))
  await expect(rest.sessions.current()).rejects.toMatchObject({ code: 'session_mismatch' })
  expect(await store.account.session()).toMatchObject({ device: PHONE })
})

test.each(['unauthenticated', 'session_ended', 'user_deleted', 'stale_refresh'])(
  'the identity, verifications and warnings outlast %s and a new sign-in',
  async (code) => {
    const { storage, store, rest } = await annsDevice()
    answerWith({ code }, 401)
    expect(await rest.sessions.current()).toBeUndefined()
    answerWith(tokens('ann', LAPTOP))
    await store.account.signIn(await rest.sessions.signIn('ann', 'password', ''))
    expect(await store.account.session()).toMatchObject({ device: LAPTOP })
    await expectTrustIsKept(storage)
  },
)
