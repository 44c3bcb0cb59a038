// Tests of Web Push: subscribing in the page, against stand-ins for the browser and the cluster, and
// reading a push in the service worker.

import 'fake-indexeddb/auto'
import { describe, expect, test } from 'vitest'
import { group } from './ids.js'
import { PushSubscriber, type PushWorker } from './push-subscription.js'
import { findConversation, parsePush } from './push.js'
import { newConversation } from './records.js'
import type { RestClient } from './rest.js'
import { indexedDbStorage } from './storage/indexed-db.js'
import { Store } from './store.js'

const ID = '0a'.repeat(16)
const session = { user: 'alice', device: 'd1', access: 'a', refresh: 'r', renewAt: Infinity }

function setUp() {
  const cluster = {
    session,
    key: '-_8',
    lastId: 0,
    rows: [{ id: 'phone', kind: 'webpush', deviceId: 'd0', endpoint: 'phone' }],
  }
  const call = async (
    method: string,
    _: string,
    options: { path: { push: string }; body: { endpoint: string } },
  ) => {
    if (method === 'get')
      return { registrations: [...cluster.rows], applicationServerKey: cluster.key }
    if (method === 'delete')
      return void (cluster.rows = cluster.rows.filter(({ id }) => id !== options.path.push))
    const deviceId = cluster.session.device
    const { endpoint } = options.body
    const row = cluster.rows.find(
      (other) => other.endpoint === endpoint && other.deviceId === deviceId,
    ) ?? { id: `r${++cluster.lastId}`, kind: 'webpush', deviceId, endpoint }
    cluster.rows = [...cluster.rows.filter((other) => other.endpoint !== endpoint), row]
    return row
  }
  type Subscription = Awaited<ReturnType<NonNullable<PushWorker['pushManager']>['getSubscription']>>
  const browser = { count: 0, subscription: null as Subscription }
  const worker: PushWorker = {
    pushManager: {
      getSubscription: async () => browser.subscription,
      async subscribe({ applicationServerKey }) {
        const endpoint = `e${++browser.count}`
        return (browser.subscription = {
          options: {
            applicationServerKey: Uint8Array.from(Buffer.from(applicationServerKey, 'base64url'))
              .buffer,
          },
          toJSON: () => ({ endpoint, keys: { p256dh: 'p', auth: 'a' } }),
          unsubscribe: async () => {
            browser.subscription = null
            return true
          },
        })
      },
    },
  }
  const push = new PushSubscriber({
    call,
    sessions: { current: async () => cluster.session },
  } as unknown as RestClient)
  return {
    cluster,
    browser,
    worker,
    push,
    registered: () => cluster.rows.map(({ deviceId, endpoint }) => `${deviceId} ${endpoint}`),
  }
}

describe('subscribing', () => {
  test('enabling is idempotent, and disabling leaves other devices registered', async () => {
    const { browser, worker, push, registered } = setUp()
    expect(await push.isEnabled(worker)).toBe(false)
    await Promise.all([push.enable(worker), push.enable(worker)])
    expect(registered()).toEqual(['d0 phone', 'd1 e1'])
    expect(await push.isEnabled(worker)).toBe(true)
    await push.disable(worker)
    expect([registered(), browser.subscription, await push.isEnabled(worker)]).toEqual([
      ['d0 phone'],
      null,
      false,
    ])
  })

  test('a lost subscription, or one with another key, is replaced', async () => {
    const { cluster, browser, worker, push, registered } = setUp()
    await push.enable(worker)
    browser.subscription = null
    await push.enable(worker)
    expect(registered()).toEqual(['d0 phone', 'd1 e2'])
    cluster.key = 'AAAA'
    expect(await push.isEnabled(worker)).toBe(false)
    await push.enable(worker)
    expect(registered()).toEqual(['d0 phone', 'd1 e3'])
  })

  test('a new session is registered only for the same user, and only while subscribed', async () => {
    const { cluster, browser, worker, push, registered } = setUp()
    await push.enable(worker)
    await push.renew((cluster.session = { ...session, user: 'bob', device: 'd2' }))
    expect([registered(), await push.isEnabled(worker)]).toEqual([['d0 phone', 'd1 e1'], false])
    await push.renew((cluster.session = { ...session, device: 'd3' }))
    expect(registered()).toEqual(['d0 phone', 'd3 e1'])
    browser.subscription = null
    await push.renew((cluster.session = { ...session, device: 'd4' }))
    expect(browser.subscription).toBeNull()
  })

  test('a refusal by the browser is a typed error', async () => {
    const { worker, push } = setUp()
    await expect(push.enable({})).rejects.toMatchObject({ code: 'push_unavailable' })
    worker.pushManager!.subscribe = () =>
      Promise.reject(new DOMException('denied', 'NotAllowedError'))
    await expect(push.enable(worker)).rejects.toMatchObject({ code: 'push_denied' })
  })
})

describe('the service worker', () => {
  test('only a valid payload is parsed', () => {
    const parse = (text: string) => parsePush({ json: () => JSON.parse(text) })
    expect(parse(`{"conversationId":"${ID}","sequence":7,"unread":2}`)).toEqual({
      conversationId: ID,
      seq: 7,
      unread: 2,
    })
    for (const text of [
      '',
      'null',
      '{}',
      '{"conversationId":"../x","sequence":7,"unread":2}',
      `{"conversationId":"${ID}","sequence":7,"unread":-1}`,
    ]) {
      expect(parse(text)).toBeUndefined()
    }
    expect(parsePush(null)).toBeUndefined()
  })

  test('a conversation is found only while a user is signed in, and no database is created', async () => {
    expect(await findConversation(ID)).toBeUndefined()
    expect(await indexedDB.databases()).toEqual([])
    const store = new Store(indexedDbStorage('synod'))
    await store.account.signIn(session)
    await store.conversations.addGroup({ ...newConversation(ID, group('team')), title: 'The team' })
    expect(await findConversation(ID)).toEqual({
      peer: group('team'),
      kind: 'group',
      title: 'The team',
    })
    expect(await findConversation('0b'.repeat(16))).toBeUndefined()
    await store.account.clearSession()
    expect(await findConversation(ID)).toBeUndefined()
    store.close()
  })
})
