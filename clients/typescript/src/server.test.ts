// Tests of the backend client's retries, event iterator and webhook check, against a stubbed `fetch`.

import { Webhook } from 'standardwebhooks'
import { afterEach, expect, test, vi } from 'vitest'
import { createServerClient, verifyWebhook } from './server.js'

const refused = () => {
  throw new TypeError('fetch failed', { cause: { code: 'ECONNREFUSED' } })
}
const lost = () => {
  throw new TypeError('fetch failed', { cause: { code: 'ECONNRESET' } })
}
const json =
  (body: object, status = 200) =>
  () =>
    Response.json(body, { status, headers: { 'x-request-id': 'r1' } })

/** Returns a client of two nodes that give these answers in turn, and the requests that it makes. */
function script(...answers: (() => Response)[]) {
  const calls: { url: string; method: string | undefined; body: unknown }[] = []
  vi.stubGlobal('fetch', async (url: string, { method, body }: RequestInit) =>
    answers[calls.push({ url, method, body }) - 1]!(),
  )
  return { calls, synod: createServerClient({ url: ['https://a', 'https://b'], apiKey: 'key' }) }
}
afterEach(() => {
  vi.unstubAllGlobals()
})

test('a send whose response was lost is repeated on the next node with the same id', async () => {
  const { calls, synod } = script(lost, json({ sequence: 1 }))
  expect(await synod.asUser('ann').send({ receiverId: 'ben', messageText: 'hi' })).toEqual({
    sequence: 1,
  })
  expect(calls.map(({ url }) => url)).toEqual(['https://a/v1/messages', 'https://b/v1/messages'])
  expect(calls[0]!.body).toContain('messageId')
  expect(calls[1]!.body).toBe(calls[0]!.body)
})

test('a call that is not idempotent is repeated only while it cannot have taken effect', async () => {
  const { calls, synod } = script(refused, json({ code: 'overloaded', retryable: true }, 503), lost)
  await expect(synod.createWebhook({ url: 'https://app' })).rejects.toMatchObject({
    code: 'unavailable',
    problem: { unknown: true },
  })
  expect(calls).toHaveLength(3)
})

test('members are added 1,000 at a time, and listed across pages', async () => {
  const page = (userId: string, next: string | null) =>
    json({ members: [{ userId, role: 'member' }], next })
  const { calls, synod } = script(json({}), json({}), page('a', 'a'), page('b', null))
  await synod.asUser('ann').addMembers(
    'news',
    Array.from({ length: 1_001 }, (_, at) => `user${at}`),
  )
  expect(calls.map(({ body }) => JSON.parse(body as string).members.length)).toEqual([1_000, 1])
  const found: string[] = []
  for await (const { userId } of synod.asUser('ann').members('news')) found.push(userId)
  expect([found, calls[3]!.url]).toEqual([
    ['a', 'b'],
    'https://a/v1/groups/news/members?after=a&limit=1000',
  ])
})

test('a refusal is a typed error, and an id cannot leave its path segment', async () => {
  const { calls, synod } = script(
    json({ code: 'invalid_request', detail: 'no', retryable: false, field: 'custom' }, 400),
  )
  await expect(synod.putUser('auth0|1/2?')).rejects.toMatchObject({
    code: 'invalid_request',
    status: 400,
    retryable: false,
    field: 'custom',
    requestId: 'r1',
  })
  await expect(synod.signOutUser('..')).rejects.toMatchObject({ field: 'user' })
  expect(calls.map(({ url }) => url)).toEqual(['https://a/v1/admin/users/auth0%7C1%2F2%3F'])
})

test('the removal of an avatar is repeated if its response was lost', async () => {
  const { calls, synod } = script(lost, () => new Response(null, { status: 204 }))
  await expect(synod.removeUserAvatar('a/b')).resolves.toBeUndefined()
  expect(calls[1]).toMatchObject({ method: 'DELETE', url: 'https://b/v1/admin/users/a%2Fb/avatar' })
})

test('the cursor is reported only after its events, and an expired one ends the iteration', async () => {
  const { calls, synod } = script(
    json({ events: [{ id: '1' }, { id: '2' }], cursor: 'c1' }),
    lost,
    json({ code: 'cursor_expired', retryable: false }, 410),
  )
  const seen: string[] = []
  const follow = async () => {
    for await (const { id } of synod.events({
      cursor: 'c0',
      onCursor: (cursor) => seen.push(cursor),
    }))
      seen.push(id)
  }
  await expect(follow()).rejects.toMatchObject({ code: 'cursor_expired' })
  expect(seen).toEqual(['1', '2', 'c1'])
  expect(calls.map(({ url }) => new URL(url).searchParams.get('cursor'))).toEqual([
    'c0',
    'c1',
    'c1',
  ])
})

test('a webhook request is accepted only with its own body and a recent time', () => {
  const secret = `whsec_${btoa('a secret of twenty-four b')}`
  const body = '{"events":[{"id":"é"}]}'
  const signedAt = (at: Date) => ({
    'webhook-id': '1',
    'webhook-timestamp': String(Math.floor(+at / 1_000)),
    'webhook-signature': new Webhook(secret).sign('1', at, body),
  })
  expect(
    verifyWebhook(secret, new TextEncoder().encode(body), new Headers(signedAt(new Date()))),
  ).toEqual([{ id: 'é' }])
  expect(() => verifyWebhook(secret, `${body} `, signedAt(new Date()))).toThrow(/not authentic/)
  expect(() => verifyWebhook(secret, body, signedAt(new Date(0)))).toThrow(/not authentic/)
})
