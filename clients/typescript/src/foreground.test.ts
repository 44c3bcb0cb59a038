// Tests of the background state that several tabs share, with an in-memory stand-in for Web Locks.

import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { Foreground } from './foreground.js'

/** The exclusive locks that are held. `drop` releases one as the browser does when its tab crashes. */
const locks = new Map<string, { released: Promise<unknown>; drop(): void }>()
const tabs: Foreground[] = []

async function request(name: string, ...rest: unknown[]): Promise<void> {
  if (rest.length > 1) return void (await locks.get(name)?.released)
  let drop = () => {}
  const released = new Promise<void>((resolve) => {
    drop = resolve
  }).then(() => locks.delete(name))
  locks.set(name, { released, drop })
  await (rest[0] as () => unknown)()
  drop()
}

beforeEach(() => {
  vi.stubGlobal('navigator', {
    locks: {
      request,
      query: async () => ({ held: [...locks.keys()].map((name) => ({ name, mode: 'exclusive' })) }),
    },
  })
})
afterEach(() => {
  for (const tab of tabs.splice(0)) tab.close()
  locks.clear()
  vi.unstubAllGlobals()
})

function openTab(name: string | undefined): Foreground {
  const tab = new Foreground(name)
  tabs.push(tab)
  return tab
}

/**
 * Opens a leader tab that is in the background. Returns a function that waits until the background
 * state that all tabs share equals `isBackground`.
 */
function hiddenLeader(): (isBackground: boolean) => Promise<void> {
  const leader = openTab('shared')
  leader.setBackground(true)
  let state: boolean | undefined
  leader.observe((isBackground) => {
    state = isBackground
  })
  return (isBackground) =>
    vi.waitFor(() => expect(state).toBe(isBackground), { timeout: 30_000, interval: 5 })
}

test('the connection is in the background only while every tab is', async () => {
  const becomes = hiddenLeader()
  await becomes(true)
  const one = openTab('shared')
  const other = openTab('shared')
  await becomes(false)
  one.setBackground(true)
  await vi.waitFor(() => expect(locks.size).toBe(1))
  await becomes(false)
  other.setBackground(true)
  await becomes(true)
  one.setBackground(false)
  await becomes(false)
})

test('a tab that closes or crashes does not keep the connection in the foreground', async () => {
  const becomes = hiddenLeader()
  await vi.waitFor(() => expect(locks.size).toBe(0))
  const closing = openTab('shared')
  await becomes(false)
  closing.close()
  await becomes(true)
  openTab('shared')
  await becomes(false)
  for (const lock of locks.values()) lock.drop()
  await becomes(true)
})

test('a tab follows the visibility of its page unless the application has set its state', () => {
  const page = Object.assign(new EventTarget(), { visibilityState: 'hidden' })
  vi.stubGlobal('document', page)
  const show = (visibilityState: string) =>
    Object.assign(page, { visibilityState }).dispatchEvent(new Event('visibilitychange'))
  const tab = openTab(undefined)
  let state: boolean | undefined
  tab.observe((isBackground) => {
    state = isBackground
  })
  expect(state).toBe(true)
  show('visible')
  expect(state).toBe(false)
  tab.setBackground(true)
  show('visible')
  expect(state).toBe(true)
  tab.setBackground(undefined)
  expect(state).toBe(false)
})
