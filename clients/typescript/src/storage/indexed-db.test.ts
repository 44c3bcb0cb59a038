// Tests of what happens to a transaction when the browser freezes the page.

import 'fake-indexeddb/auto'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { generateId } from '../ids.js'
import { Store } from '../store.js'
import { indexedDbStorage } from './indexed-db.js'
import type { ClientStorage } from './storage.js'

let storage: ClientStorage
const emit = (...types: ('freeze' | 'resume')[]) => {
  for (const type of types) document.dispatchEvent(new Event(type))
}
const stored = () => storage.transaction('read', (tx) => tx.get('meta', 'key'))

beforeEach(async () => {
  vi.stubGlobal('document', new EventTarget())
  storage = indexedDbStorage(generateId())
  await storage.transaction('write', (tx) => tx.put('meta', 'key', 'old'))
})
afterEach(() => {
  vi.unstubAllGlobals()
})

test.each([
  ['read', 2],
  ['write', 2],
  ['durable', 1],
] as const)(
  'a %s transaction takes effect once despite a freeze, in %i attempts',
  async (mode, expected) => {
    let attempts = 0
    await storage.transaction(mode, async (tx) => {
      if (mode !== 'read') await tx.put('meta', 'key', `${await tx.get('meta', 'key')}, new`)
      await tx.get('meta', 'key')
      if ((attempts += 1) === 1) emit('freeze', 'resume')
    })
    expect([attempts, await stored()]).toEqual([expected, mode === 'read' ? 'old' : 'old, new'])
  },
)

test('the writes of a leader that resigned at the freeze are dropped', async () => {
  const store = new Store(storage)
  await store.account.signIn({ user: 'alice', device: '1', access: 'a', refresh: 'r', renewAt: 0 })
  for (const write of [
    (isStale: () => boolean) =>
      store.record([{ type: 'resume', token: 'stale' }], 'alice', '1', isStale),
    (isStale: () => boolean) => store.list.merge([], { token: 'token' }, isStale),
  ]) {
    let hasResigned = false
    await write(() => {
      if (hasResigned) return true
      hasResigned = true
      emit('freeze', 'resume')
      return false
    })
  }
  expect([await store.account.resumeToken(), (await store.list.state()).token]).toEqual(['', ''])
})

test('a frozen page starts no transaction until it resumes', async () => {
  const started = vi.spyOn(IDBDatabase.prototype, 'transaction')
  emit('freeze')
  const reading = stored()
  await new Promise((resolve) => setTimeout(resolve))
  expect(started).not.toHaveBeenCalled()
  emit('resume')
  expect(await reading).toBe('old')
})
