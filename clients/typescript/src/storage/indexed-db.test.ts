// Tests of what happens to a transaction when the browser freezes the page.

import 'fake-indexeddb/auto'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { generateId } from '../ids.js'
import { indexedDbStorage } from './indexed-db.js'
import type { ClientStorage } from './storage.js'

let storage: ClientStorage
const emit = (...types: ('freeze' | 'resume')[]) => { for (const type of types) document.dispatchEvent(new Event(type)) }
const stored = () => storage.transaction('read', (tx) => tx.get('meta', 'key'))

beforeEach(async () => {
  vi.stubGlobal('document', new EventTarget())
  storage = indexedDbStorage(generateId())
  await storage.transaction('write', (tx) => tx.put('meta', 'key', 'old'))
})
afterEach(() => { vi.unstubAllGlobals() })

test('a freeze undoes a write, which rejects and is not repeated', async () => {
  const write = storage.transaction('durable', async (tx) => {
    await tx.put('meta', 'key', 'new')
    await tx.get('meta', 'key')
    emit('freeze', 'resume')
  })
  await expect(write).rejects.toMatchObject({ code: 'interrupted', retryable: true })
  expect(await stored()).toBe('old')
})

test('a read runs again after a freeze', async () => {
  let attempts = 0
  const value = await storage.transaction('read', (tx) => {
    const reading = tx.get('meta', 'key')
    if ((attempts += 1) === 1) emit('freeze', 'resume')
    return reading
  })
  expect({ value, attempts }).toEqual({ value: 'old', attempts: 2 })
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
