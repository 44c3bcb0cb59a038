// Tests of the REST client with network failures and clock skew, against a stubbed `fetch`.

import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { SynodError } from './errors.js'
import { createNetwork } from './network-browser.js'
import { RestClient } from './rest.js'
import { memoryStorage } from './storage/memory.js'
import { Store, type Session } from './store.js'
import { Tabs } from './tabs.js'
import type { TokenProvider, TokenRequest } from './types.js'

const deviceId = (number: number) => String(number).padStart(16, '0')

const NOW = 1_700_000_000_000
const ORIGIN = 'https://chat.example'
const session = (renewAt: number): Session => ({
  user: 'alice',
  device: deviceId(1),
  access: 'old',
  refresh: 'r',
  renewAt,
})

type Handler = (call: {
  method: string
  path: string
  headers: Headers
  body: unknown
}) => Response | Promise<Response>

function stubFetch(answer: Handler): void {
  vi.stubGlobal('fetch', async (url: string, { method = 'GET', headers, body }: RequestInit) => {
    return answer({ method, path: url.slice(ORIGIN.length), headers: new Headers(headers), body })
  })
}

/** A store that all tabs share. */
function shared(first?: Session): Store {
  const store = new Store(memoryStorage())
  if (first) void store.account.signIn(first)
  return store
}
const lock = new Tabs(undefined, () => {})
function tab(store: Store, token?: TokenProvider): RestClient {
  const provider = token && { userId: 'alice', token }
  return new RestClient(ORIGIN, store.account, {
    network: createNetwork(),
    provider,
    exclusively: (body) => lock.exclusively(body),
    onSessionChanged() {},
  })
}

function problem(status: number, code: string): Response {
  return new Response(JSON.stringify({ code, detail: '', retryable: status >= 500 }), { status })
}

/**
 * Issues tokens that are valid for one minute. The issuer's clock runs `ahead` milliseconds ahead
 * of the browser's clock.
 */
class Tokens {
  given = 0

  constructor(private readonly ahead = 0) {}

  next(): Response {
    this.given += 1
    const now = Date.now() + this.ahead
    const next = {
      userId: 'alice',
      deviceId: deviceId(1),
      accessToken: `access ${this.given}`,
      refreshToken: 'r',
      expiresAt: new Date(now + 60_000).toISOString(),
    }
    return new Response(JSON.stringify(next), { headers: { date: new Date(now).toUTCString() } })
  }
}

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['Date', 'setTimeout'], now: NOW })
})
afterEach(() => {
  vi.useRealTimers()
  vi.unstubAllGlobals()
})

test('a one-minute token is refreshed in its last quarter, regardless of clock skew', async () => {
  for (const ahead of [0, 7_200_000, -7_200_000]) {
    vi.setSystemTime(NOW)
    const tokens = new Tokens(ahead)
    stubFetch(() => tokens.next())
    const rest = tab(shared(session(0)))
    expect((await rest.sessions.current())?.access).toBe('access 1')
    vi.setSystemTime(NOW + 44_000)
    expect((await rest.sessions.current())?.access).toBe('access 1')
    vi.setSystemTime(NOW + 46_000)
    expect((await rest.sessions.current())?.access).toBe('access 2')
  }
})

test('a failed refresh signs out only if the cluster refuses the token', async () => {
  const store = shared(session(0))
  for (const status of [200, 403, 408, 429, 502]) {
    stubFetch(() => new Response('<html>', { status }))
    await expect(tab(store).sessions.current()).rejects.toThrow()
    expect(await store.account.session()).toEqual(session(0))
  }
  stubFetch(() => problem(401, 'stale_refresh'))
  await tab(store).sessions.current()
  expect(await store.account.session()).toBeUndefined()
})

test('only one tab refreshes the token, and the others wait', async () => {
  const tokens = new Tokens()
  stubFetch(() => tokens.next())
  const store = shared(session(0))
  const all = await Promise.all(
    [tab(store), tab(store), tab(store)].map((one) => one.sessions.current()),
  )
  expect(all.map((one) => one?.access)).toEqual(['access 1', 'access 1', 'access 1'])
  expect(tokens.given).toBe(1)
})

test('a call with a rejected token is retried once with a new one', async () => {
  const tokens = new Tokens()
  const shown: (string | null)[] = []
  stubFetch(({ path, headers }) => {
    if (path === '/v1/sessions/refresh') return tokens.next()
    shown.push(headers.get('authorization'))
    return headers.get('authorization') === 'Bearer access 1'
      ? new Response('{"sessions":[]}')
      : problem(401, 'unauthenticated')
  })
  expect(await tab(shared(session(Infinity))).call('get', '/v1/sessions')).toEqual({ sessions: [] })
  expect(shown).toEqual(['Bearer old', 'Bearer access 1'])
})

const jwt = (claims: object) =>
  `e30.${btoa(JSON.stringify({ sub: 'alice', exp: Date.now() / 1_000 + 60, ...claims }))}.`
/** Answers as a node would for a token whose claims name its device. */
function listSessions(headers: Headers): Response {
  const { device } = JSON.parse(atob(headers.get('authorization')!.split('.')[1]!)) as {
    device: string
  }
  return Response.json({
    userId: 'alice',
    sessions: [
      { deviceId: 'other', current: false },
      { deviceId: device.slice(-16), current: true },
    ],
  })
}

test('a minted session is requested once, refreshed, and replaced only when it has ended', async () => {
  const tokens = new Tokens()
  let hasEnded = false
  stubFetch(({ path, headers }) =>
    path === '/v1/sessions'
      ? listSessions(headers)
      : hasEnded
        ? problem(401, 'stale_refresh')
        : tokens.next(),
  )
  const reasons: string[] = []
  const mint: TokenProvider = ({ reason }) => {
    const device = deviceId(reasons.push(reason))
    return {
      userId: 'alice',
      deviceId: device,
      accessToken: jwt({ device }),
      refreshToken: 'r',
      expiresAt: '',
    }
  }
  const store = shared()
  await Promise.all([tab(store, mint).sessions.start(), tab(store, mint).sessions.start()])
  vi.setSystemTime(NOW + 50_000)
  expect(await tab(store, mint).sessions.current()).toMatchObject({
    device: deviceId(1),
    access: 'access 1',
  })
  hasEnded = true
  vi.setSystemTime(NOW + 100_000)
  expect(await tab(store, mint).sessions.current()).toMatchObject({ device: deviceId(2) })
  expect(reasons).toEqual(['start', 'rejected'])
})

test('an issuer is asked before expiry and after a rejection, always for the same device', async () => {
  stubFetch(({ headers }) => listSessions(headers))
  const requests: TokenRequest[] = []
  const store = shared()
  const rest = tab(store, (request) =>
    jwt({ device: request.installationId, jti: requests.push(request) }),
  )
  await rest.sessions.start()
  await store.record([{ type: 'resume', token: 'kept' }], 'alice', '')
  vi.setSystemTime(NOW + 50_000)
  rest.sessions.invalidateToken((await rest.sessions.current())!.access)
  await rest.sessions.current()
  expect(requests).toEqual(
    ['start', 'expiring', 'rejected'].map((reason) => ({
      reason,
      installationId: requests[0]!.installationId,
    })),
  )
  expect(await store.account.resumeToken()).toBe('kept')
})

test('a failing callback keeps the session, null ends it, and the token of another user is refused', async () => {
  const store = shared({ ...session(0), refresh: '' })
  await expect(
    tab(store, () => Promise.reject(new Error('down'))).sessions.current(),
  ).rejects.toMatchObject({ code: 'token_unavailable', retryable: true })
  await expect(tab(store, () => jwt({ sub: 'eve' })).sessions.current()).rejects.toMatchObject({
    field: 'token',
  })
  expect(await store.account.session()).toBeDefined()
  expect(await tab(store, () => null).sessions.current()).toBeUndefined()
  expect(await store.account.session()).toBeUndefined()
})

test('each key package comes with the device that published it', async () => {
  stubFetch(({ path }) => {
    const user = /^\/v1\/users\/(.*)\/key-packages$/.exec(path)?.[1]
    if (user)
      return Response.json({ keyPackages: [{ deviceId: `of ${user}`, keyPackage: btoa(user) }] })
    return Response.json({
      members: ['alice', 'ben', 'cleo'].map((userId) => ({ userId, role: 'member' })),
    })
  })
  const request = {
    kind: 'roster' as const,
    id: '',
    peer: { kind: 'group' as const, name: 'crew' },
    of: ['ben', 'cleo'],
  }
  const packages = ['ben', 'cleo'].map((user) => ({
    user,
    device: `of ${user}`,
    bytes: new TextEncoder().encode(user),
  }))
  expect(await tab(shared(session(Infinity))).keys.execute(request, 'alice')).toEqual({
    kind: 'roster',
    members: ['alice', 'ben', 'cleo'],
    packages,
  })
})

/** A fake tus 1.0 server. */
class Uploads {
  readonly all: Uint8Array[] = []
  readonly calls: string[] = []
  /** For each upcoming chunk, the byte count after which it fails, if any. */
  breaks: (number | undefined)[] = []
  /** Uploads whose index is below this value behave as if their node were unreachable. */
  gone = 0

  answer: Handler = async ({ method, path, headers, body }) => {
    this.calls.push(method)
    const at = method === 'POST' ? this.all.push(new Uint8Array()) - 1 : Number(path.split('-')[1])
    const here = this.all[at]!
    if (method !== 'POST' && at < this.gone) return problem(503, 'unavailable')
    if (method === 'HEAD')
      return new Response(null, { headers: { 'upload-offset': String(here.length) } })
    if (method === 'PATCH' && Number(headers.get('upload-offset')) !== here.length)
      return problem(409, 'offset_mismatch')
    const broken = this.breaks.shift()
    const received = new Uint8Array(await (body as Blob).slice(0, broken).arrayBuffer())
    this.all[at] = Buffer.concat([here, received])
    if (broken !== undefined) throw new TypeError('the network is gone')
    return new Response(null, {
      status: method === 'POST' ? 201 : 204,
      headers: { location: `/v1/uploads/2-${String(at).padStart(32, '0')}` },
    })
  }
}

const BYTES = Uint8Array.from({ length: 2_500_000 }, (_, at) => at % 251)

/** Makes one upload attempt, and appends its resume path to `addresses`. */
function upload(addresses: string[], progress: (part: number) => void = () => {}): Promise<string> {
  const onCreated = async (at: string) => {
    addresses.push(at)
  }
  return tab(shared(session(Infinity))).files.upload(
    new Blob([BYTES]),
    { name: '写真.png', type: 'image/png' },
    { resumeFrom: addresses.at(-1), onCreated, onProgress: progress },
  )
}

test('an interrupted upload resumes, even in another tab', async () => {
  const node = new Uploads()
  stubFetch(node.answer)
  node.breaks = [undefined, 1_000]
  const addresses: string[] = []
  const failure = await upload(addresses).catch((error: unknown) => error)
  expect(failure instanceof SynodError && failure.problem.retryable).toBe(true)
  const parts: number[] = []
  expect(await upload(addresses, (part) => parts.push(part))).toBe(
    '/v1.0/asset/00000000000000000000000000000000',
  )
  expect(parts[0]).toBeCloseTo(((1 << 20) + 1_000) / BYTES.length)
  expect(node.calls).toEqual(['POST', 'PATCH', 'HEAD', 'PATCH', 'PATCH'])
  expect(node.all[0]).toHaveLength(BYTES.length)
  expect(BYTES.findIndex((byte, at) => byte !== node.all[0]![at])).toBe(-1)
})

test("a node cannot put its own text into an upload's URI", async () => {
  const headers = { location: '/v1/uploads/1-call_this_number' }
  stubFetch(async () => new Response(null, { status: 201, headers }))
  await expect(upload([])).rejects.toMatchObject({ code: 'unavailable' })
})

test('an upload waits for its node, and restarts if the node stays down', async () => {
  const node = new Uploads()
  stubFetch(node.answer)
  const addresses: string[] = []
  const breakOff = async () => {
    node.breaks = [undefined, 0]
    await upload(addresses).catch(() => {})
  }
  await breakOff()
  node.gone = 1
  const later = upload(addresses)
  await vi.advanceTimersByTimeAsync(7_000)
  node.gone = 0
  await vi.advanceTimersByTimeAsync(3_000)
  expect(await later).toBe('/v1.0/asset/00000000000000000000000000000000')

  addresses.length = 0
  await breakOff()
  node.gone = 2
  const restarted = upload(addresses)
  await vi.advanceTimersByTimeAsync(60_000)
  expect(await restarted).toBe('/v1.0/asset/00000000000000000000000000000002')
})
