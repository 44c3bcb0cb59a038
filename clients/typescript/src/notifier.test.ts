// Tests of the notifications of pages and of the service worker, against a fake browser.

import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { direct } from './ids.js'
import { showNotification, type NotificationWorker } from './notification.js'
import { Notifier } from './notifier.js'
import { newConversation, type Conversation, type Message } from './records.js'

const shown = new Map<string, Awaited<ReturnType<NotificationWorker['getNotifications']>>[number]>()
let alerts = 0
const worker: NotificationWorker = {
  getNotifications: async (filter) =>
    [...shown.values()].filter(({ tag }) => !filter || tag === filter.tag),
  async showNotification(title, options) {
    if (options.renotify) alerts += 1
    shown.set(options.tag, { title, ...options, close: () => shown.delete(options.tag) })
  },
}
const bodies = () => [...shown.values()].map(({ body }) => body)
const page = { hidden: false, hasFocus: () => true }

beforeEach(() => {
  vi.useFakeTimers()
  shown.clear()
  alerts = 0
  page.hidden = false
  const held = new Set<{ name: string }>()
  let last = Promise.resolve()
  function request(name: string, first: () => Promise<void>, shared?: () => Promise<void>) {
    if (!shared) return (last = last.then(first))
    const lock = { name }
    held.add(lock)
    return shared().then(() => held.delete(lock))
  }
  vi.stubGlobal('navigator', { locks: { request, query: async () => ({ held: [...held] }) } })
  vi.stubGlobal('document', page)
  vi.stubGlobal('addEventListener', () => {})
})
afterEach(() => {
  vi.useRealTimers()
  vi.unstubAllGlobals()
})

/** Returns two tabs of one client. */
function tabs() {
  const rows = new Map<string, Conversation>()
  const listeners: [string, (event: unknown) => void][] = []
  const on = (type: string, listener: (event: unknown) => void) => {
    listeners.push([type, listener])
    return () => {}
  }
  const emit = (type: string, event?: unknown) => {
    for (const [wanted, listener] of listeners) if (wanted === type) listener(event)
  }
  const getSnapshot = () => ({ conversations: [...rows.values()] })
  const conversations = {
    getSnapshot,
    load: async () => getSnapshot(),
    subscribe: (listener: () => void) => on('list', listener),
  }
  const client = {
    on,
    conversations,
    blocks: { getSnapshot: () => ({ users: ['troll'] }), subscribe: () => () => {} },
    inbox: { get: async (id: string) => rows.get(id) },
    userId: 'ann' as string | undefined,
  }
  const options = {
    describe: ({ text }: Message) => ({ title: 'bob', body: text }),
    onError: (error: unknown) => {
      throw error
    },
  }
  const [, second] = [0, 1].map(() => new Notifier(client as never, worker, options))
  const update = (id: string, fields: Partial<Conversation> = {}) => {
    rows.set(id, { ...(rows.get(id) ?? newConversation(id, direct('bob'))), ...fields })
    emit('list')
  }
  const receive = (
    conversation: string,
    seq: number,
    { own = false, at = Date.now(), sender = 'bob', mentionAll = false } = {},
  ) => {
    update(conversation)
    emit('message', {
      message: { conversation, seq, at, sender, mentionAll, text: `${conversation}${seq}` },
      own,
    })
  }
  return { client, second: second!, emit, update, receive }
}
const settle = () => vi.advanceTimersByTimeAsync(1_000)

test('two tabs alert once for a conversation, and close its notification when it is read', async () => {
  const { receive, update } = tabs()
  receive('a', 1)
  receive('a', 2)
  await settle()
  expect([bodies(), alerts]).toEqual([['a2'], 1])
  update('a', { read: 1 })
  await settle()
  expect(bodies()).toEqual(['a2'])
  update('a', { read: 2 })
  await settle()
  expect(bodies()).toEqual([])
})

test('own messages, muted conversations, the backlog and what another tab shows are not notified', async () => {
  const { receive, update, second } = tabs()
  update('muted', { muted: true })
  second.setOpen('open')
  receive('own', 1, { own: true })
  receive('muted', 1)
  receive('old', 1, { at: Date.now() - 1 })
  receive('open', 1)
  await settle()
  expect(bodies()).toEqual([])
  page.hidden = true
  second.setOpen('open')
  receive('open', 2)
  await settle()
  expect(bodies()).toEqual(['open2'])
})

test('a flood notifies of the five newest conversations, and signing out closes them', async () => {
  const { receive, client, emit } = tabs()
  for (const [at, id] of [...'abcdefgh'].entries()) receive(id, 1, { at: Date.now() + at })
  await settle()
  expect(bodies().sort()).toEqual(['d1', 'e1', 'f1', 'g1', 'h1'])
  client.userId = undefined
  emit('session')
  await settle()
  expect(bodies()).toEqual([])
})

test('the text of a message replaces its push, but not the reverse', async () => {
  const show = async (seq: number, source: 'push' | 'message') => {
    await showNotification(
      worker,
      { conversationId: 'a', seq, source },
      { title: 'bob', body: `${source} ${seq}` },
    )
    return bodies()[0]
  }
  expect([await show(1, 'push'), await show(1, 'message'), await show(1, 'push')]).toEqual([
    'push 1',
    'message 1',
    'message 1',
  ])
  expect([await show(3, 'push'), await show(2, 'message'), alerts]).toEqual(['push 3', 'push 3', 1])
})

test('a notification skips blocked senders, follows an edit quietly, and ends with the membership', async () => {
  const { receive, update } = tabs()
  receive('a', 1)
  receive('a', 2, { sender: 'troll' })
  await settle()
  expect(bodies()).toEqual(['a1'])
  update('a', { lastMessage: { seq: 1, text: 'edited', edits: 1 } as Message })
  await settle()
  expect([bodies(), alerts]).toEqual([['edited'], 1])
  update('a', { left: true })
  await settle()
  expect(bodies()).toEqual([])
})

test('a browser that ignores tags and `renotify` rings once and keeps one notification', async () => {
  const stacked = new Set<Awaited<ReturnType<NotificationWorker['getNotifications']>>[number]>()
  const iPhone: NotificationWorker = {
    getNotifications: async () => [...stacked],
    async showNotification(title, options) {
      if (!options.silent) alerts += 1
      const notification = {
        title,
        ...options,
        close: (): void => void stacked.delete(notification),
      }
      stacked.add(notification)
    },
  }
  for (const seq of [1, 2, 2])
    await showNotification(
      iPhone,
      { conversationId: 'a', seq, source: 'push' },
      { title: 'bob', body: `${seq}` },
    )
  expect([[...stacked].map(({ body }) => body), alerts]).toEqual([['2'], 1])
})

test('at the level `mentions`, a mention is notified even if another message follows at once', async () => {
  const { update, receive } = tabs()
  for (const id of ['a', 'b']) update(id, { mentionsOnly: true })
  receive('a', 1)
  receive('b', 1, { mentionAll: true })
  receive('b', 2)
  await settle()
  expect(bodies()).toEqual(['b1'])
})
