// Tests of the profile cache and of `client.profiles`, with a fake clock and a stubbed cluster.

import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { localProblem, SynodError, type Problem } from '../errors.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import type { User } from '../types.js'
import { ProfileCache } from './cache.js'
import { AVATAR_BYTES_MAX, Profiles } from './profiles.js'
import { PROFILES_MAX } from './store.js'

const LATENCY_MS = 10
const OFFLINE = localProblem('unavailable', '', { retryable: true })
let store: Store
let cluster: {
  me: string | undefined
  users: Map<string, User>
  requests: string[]
  running: number
  mostRunning: number
  problem?: Problem
}

beforeEach(async () => {
  vi.useFakeTimers()
  store = new Store(memoryStorage())
  await store.account.signIn({ user: 'anna', device: '1', access: '', refresh: '', renewAt: 0 })
  cluster = { me: 'anna', users: new Map(), requests: [], running: 0, mostRunning: 0 }
})
afterEach(() => {
  vi.useRealTimers()
})

const rename = (userId: string, displayName: string, avatar?: string) =>
  cluster.users.set(userId, { userId, displayName, avatar })
const pass = (ms: number) => vi.advanceTimersByTimeAsync(ms)

/**
 * A fake request for users. It responds after `LATENCY_MS`, with the users as they were when the
 * request started.
 */
async function fetchUsers(ids: string[]): Promise<{ users: User[] }> {
  const users = ids.flatMap((id) => cluster.users.get(id) ?? [])
  const { problem } = cluster
  cluster.requests.push(ids.join(' '))
  cluster.mostRunning = Math.max(cluster.mostRunning, (cluster.running += 1))
  await new Promise((resolve) => setTimeout(resolve, LATENCY_MS))
  cluster.running -= 1
  if (problem) throw new SynodError(problem)
  return { users }
}

/** Starts a client on the shared store. */
function open() {
  const cache = new ProfileCache({
    store: store.profiles,
    me: () => cluster.me,
    fetch: fetchUsers,
    report: (error) => {
      throw error
    },
  })
  const download = vi.fn(
    async ({ user }: { user: string }) => new Blob([cluster.users.get(user)!.avatar!]),
  )
  const rest = { call: vi.fn(), people: { user: vi.fn() }, files: { downloadAvatar: download } }
  const profiles = new Profiles({
    cache,
    store: store.profiles,
    rest: rest as never,
    requireUser: () => 'anna',
    onChanged() {},
  })
  const watch = (userId: string) => {
    const names: (string | undefined)[] = []
    return {
      names,
      stop: profiles.observe(userId).subscribe((profile) => names.push(profile?.displayName)),
    }
  }
  return { cache, profiles, rest, watch }
}

test('each of 1,000 observed profiles is fetched once, 100 in a request', async () => {
  const { watch } = open()
  const ids = Array.from({ length: 1_000 }, (_, at) => `user${at}`)
  for (const id of ids) rename(id, id.toUpperCase())
  const watchers = [...ids, ...ids].map(watch)
  await pass(1_000 * LATENCY_MS)
  expect(watchers.map(({ names }) => names)).toEqual(
    [...ids, ...ids].map((id) => [id.toUpperCase()]),
  )
  expect([cluster.requests.length, cluster.mostRunning]).toEqual([10, 1])
})

test('a profile from the conversation list needs no request, until its custom data is wanted', async () => {
  const profile = { userId: 'ben', displayName: 'Ben' }
  cluster.users.set('ben', { ...profile, custom: { floor: 4 } })
  await store.list.merge([], { profiles: [{ userId: 'ben', profile, fetchedAt: Date.now() }] })
  const { profiles, watch } = open()
  const { names } = watch('ben')
  await pass(1_000)
  expect([names, cluster.requests]).toEqual([['Ben'], []])
  profiles.refresh('ben')
  await pass(100)
  expect(profiles.observe('ben').getSnapshot()?.custom).toEqual({ floor: 4 })
})

test('a stored profile is shown offline, and refreshed after the reconnect', async () => {
  rename('ben', 'Ben')
  const first = open().watch('ben')
  await pass(100)
  first.stop()
  await pass(3_600_000)
  expect([cluster.requests, vi.getTimerCount()]).toEqual([['ben'], 0])
  cluster.problem = OFFLINE
  rename('ben', 'Benjamin')
  const { cache, watch } = open()
  const { names } = watch('ben')
  await pass(1_000)
  expect([names, cluster.requests.length]).toEqual([['Ben'], 2])
  delete cluster.problem
  cache.retryNow()
  await pass(100)
  expect(names).toEqual(['Ben', 'Benjamin'])
})

test('a profile is refreshed by age, and many messages cause one request', async () => {
  rename('ben', 'Ben')
  const { cache, watch } = open()
  const { names } = watch('ben')
  await pass(100)
  rename('ben', 'Benjamin')
  for (let count = 0; count < 50; count += 1) {
    cache.expire('ben')
    await pass(100)
  }
  await pass(60_000)
  expect([names, cluster.requests.length]).toEqual([['Ben', 'Benjamin'], 2])
  cluster.users.delete('ben')
  await pass(16 * 60_000)
  expect([names, cluster.requests.length]).toEqual([['Ben', 'Benjamin', undefined], 3])
})

test('a rate limit pauses all requests for as long as the node asks', async () => {
  cluster.problem = localProblem('rate_limited', '', { retryable: true, retryAfter: 20_000 })
  const { watch } = open()
  for (let at = 0; at < 150; at += 1) watch(`user${at}`)
  await pass(19_000)
  expect(cluster.requests).toHaveLength(1)
  delete cluster.problem
  await pass(20_000)
  expect(cluster.requests).toHaveLength(3)
})

test('a slow response does not undo a change of the own name', async () => {
  rename('anna', 'Old')
  const { profiles, rest, watch } = open()
  const { names } = watch('anna')
  await pass(LATENCY_MS / 2)
  expect(cluster.running).toBe(1)
  rest.people.user.mockResolvedValue({ userId: 'anna', displayName: 'New' })
  await profiles.setDisplayName(' New ')
  await pass(100)
  expect(names).toEqual(['New'])
})

test('nothing is kept of a response that arrives after signing out', async () => {
  rename('ben', 'Ben')
  const { cache, watch } = open()
  const { names } = watch('ben')
  await pass(LATENCY_MS / 2)
  await store.account.clear()
  await store.profiles.put('anna', [{ userId: 'ben', profile: undefined, fetchedAt: 1 }])
  cluster.me = undefined
  cache.reset()
  await pass(100)
  expect([names, await store.profiles.get(['ben']), vi.getTimerCount()]).toEqual([
    [],
    [undefined],
    0,
  ])
})

test('each version of an avatar is downloaded once', async () => {
  const { cache, profiles, rest } = open()
  for (const version of ['v1', 'v1', 'v2', 'v2']) {
    const profile = rename('ben', 'Ben', version).get('ben')!
    await cache.put('anna', [profile])
    expect(await (await profiles.avatar(profile))?.text()).toBe(version)
  }
  expect(await profiles.avatar({ userId: 'ben' })).toBeUndefined()
  expect(rest.files.downloadAvatar).toHaveBeenCalledTimes(2)
  await expect(
    profiles.setAvatar(new Blob([new Uint8Array(AVATAR_BYTES_MAX + 1)])),
  ).rejects.toMatchObject({ field: 'image' })
})

test('the least recently fetched profiles are evicted', async () => {
  await store.profiles.put(
    'anna',
    Array.from({ length: PROFILES_MAX + 1 }, (_, at) => ({
      userId: `user${at}`,
      profile: undefined,
      fetchedAt: at,
    })),
  )
  expect((await store.profiles.get(['user0', 'user1'])).map((row) => row?.userId)).toEqual([
    undefined,
    'user1',
  ])
})
