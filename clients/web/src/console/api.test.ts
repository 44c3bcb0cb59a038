import { afterEach, expect, test, vi } from 'vitest'
import { Api } from './api'

afterEach(() => {
  vi.unstubAllGlobals()
})

/**
 * Simulates a page at `https://page` and five nodes. Only the host `alive` answers requests. The
 * host of each request is recorded in `hosts`.
 */
function setUp(alive: string, answer = () => Response.json({})) {
  const hosts: string[] = []
  vi.stubGlobal('location', { origin: 'https://page' })
  vi.stubGlobal('fetch', async (url: string) => {
    hosts.push(new URL(url).host)
    return hosts.at(-1) === alive ? answer() : new Response('', { status: 502 })
  })
  const onRejected = vi.fn()
  const api = new Api('token', onRejected)
  api.setNodes(['a', 'b', 'c', 'd', 'e', 'evil/?'])
  return { api, hosts, onRejected }
}

test('reads try a few nodes at a time until one answers, and then stay with it', async () => {
  const { api, hosts } = setUp('d')
  await expect(api.call('get', '/v1/cluster')).rejects.toThrow('No node answers')
  await api.call('get', '/v1/cluster')
  await api.call('post', '/v1/cluster/backups')
  expect(hosts).toEqual(['page', 'a', 'b', 'c', 'page', 'b', 'c', 'd', 'd'])
})

test('a write without an answer is not repeated', async () => {
  const { api, hosts } = setUp('a')
  await expect(api.call('post', '/v1/cluster/backups')).rejects.toThrow('may or may not')
  expect(hosts).toEqual(['page'])
})

test('a revoked token is reported, and a name cannot select another route', async () => {
  const refusal = () =>
    new Response('{"detail":"unknown"}', {
      status: 401,
      headers: { 'content-type': 'application/problem+json' },
    })
  const { api, hosts, onRejected } = setUp('page', refusal)
  await expect(
    api.call('delete', '/v1/admin/users/{user}/sessions', { path: { user: '..' } }),
  ).rejects.toThrow('command line')
  await expect(api.call('get', '/v1/cluster')).rejects.toThrow('unknown')
  expect([hosts, onRejected.mock.calls.length]).toEqual([['page'], 1])
})
