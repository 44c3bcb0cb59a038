// Tests of the key-value storage's durability. The tests that apply to every storage are in
// store.test.ts.

import { afterEach, expect, test, vi } from 'vitest'
import { ALL_KEYS } from '../tables.js'
import { clone } from './codec.js'
import { keyValueStorage } from './key-value.js'
import type { ClientStorage } from './storage.js'

afterEach(() => {
  vi.unstubAllGlobals()
})

/** Opens `items` as a new process would. Each write first calls `beforeWrite`, which may throw. */
function open(items: Map<string, string>, beforeWrite = () => {}): ClientStorage {
  return keyValueStorage({
    getAllKeys: async () => [...items.keys()],
    getItem: async (key) => items.get(key) ?? null,
    // Native stores keep text as UTF-8.
    async setItem(key, value) {
      beforeWrite()
      items.set(key, Buffer.from(value).toString())
    },
    async removeItem(key) {
      beforeWrite()
      items.delete(key)
    },
  })
}
const rows = (storage: ClientStorage) =>
  storage.transaction('read', (tx) => tx.scan('meta', ALL_KEYS))

test.each(['a crash', 'one failed write'])(
  'a transaction is whole or absent after %s at any point, and whole if it resolved',
  async (fault) => {
    const before = ['x'.repeat(600_000), 'old']
    const after = ['short', '😀'.repeat(200_000)]
    for (let allowed = 0, hasFailed = true; hasFailed; allowed += 1) {
      const items = new Map([['other', 'data']])
      await open(items).transaction('write', async (tx) => {
        await tx.put('meta', 'a', before[0])
        await tx.put('meta', 'b', before[1])
      })
      let writes = 0
      const storage = open(items, () => {
        writes += 1
        if (fault === 'a crash' ? writes > allowed : writes === allowed + 1) throw new Error(fault)
      })
      const isCommitted = await storage
        .transaction('durable', async (tx) => {
          await tx.delete('meta', ALL_KEYS)
          await tx.put('meta', 'a', after[0])
          await tx.put('meta', 'c', after[1])
        })
        .then(
          () => true,
          () => false,
        )
      hasFailed = writes > allowed
      expect(await rows(fault === 'a crash' ? open(items) : storage)).toEqual(
        isCommitted ? after : before,
      )
      expect([...items.keys()].filter((key) => !key.startsWith('synod/1/row/'))).toEqual(['other'])
    }
  },
)

test('every type that the client stores is read back, and copied without structuredClone', async () => {
  const value = {
    custom: JSON.parse('{"__proto__":{"a":["Undefined"]},"lone":"\\ud800"}') as unknown,
    absent: undefined,
    never: Infinity,
    epoch: 2n ** 60n,
    map: new Map([[1n, new Uint8Array([0, 255])]]),
    set: new Set([null, false]),
  }
  const items = new Map<string, string>()
  await open(items).transaction('write', (tx) =>
    tx.put('meta', 'a', [value, new File([new Uint8Array([0, 200])], 'a', { type: 'a/b' })]),
  )
  const [[read, blob]] = (await rows(open(items))) as [[unknown, Blob]]
  expect(read).toStrictEqual(value)
  expect([blob.type, new Uint8Array(await blob.arrayBuffer())]).toEqual([
    'a/b',
    new Uint8Array([0, 200]),
  ])
  vi.stubGlobal('structuredClone', undefined)
  expect(clone(value)).toStrictEqual(value)
  expect(clone(value).map.get(1n)).not.toBe(value.map.get(1n))
})
