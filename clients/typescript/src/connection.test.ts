// Tests of staggered connection attempts.

import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { raceStaggered } from './connection.js'

beforeEach(() => {
  vi.useFakeTimers({ now: 0 })
})
afterEach(() => {
  vi.useRealTimers()
})

class Attempt {
  startedAt = -1
  isClosed = false

  /** Succeeds or fails `ms` after it starts. */
  constructor(
    private readonly ms: number,
    private readonly opens = true,
  ) {}

  start = (): Promise<Attempt> => {
    this.startedAt = Date.now()
    return new Promise((resolve, reject) =>
      setTimeout(() => (this.opens ? resolve(this) : reject(new Error('refused'))), this.ms),
    )
  }
  close(): void {
    this.isClosed = true
  }
}

test('the next attempt starts after a failure or the head start, and late ones are closed', async () => {
  const slow = new Attempt(5_000)
  const broken = new Attempt(100, false)
  const quick = new Attempt(10)
  const spare = new Attempt(0)
  const opened = raceStaggered([slow.start, broken.start, quick.start, spare.start], 1_000)
  await vi.advanceTimersByTimeAsync(10_000)
  expect(await opened).toBe(quick)
  expect([slow, broken, quick, spare].map((one) => one.startedAt)).toEqual([0, 1_000, 1_100, -1])
  expect([slow, quick].map((one) => one.isClosed)).toEqual([true, false])
})

test('rejects as soon as all attempts have failed', async () => {
  let failedAt = -1
  void raceStaggered([new Attempt(10, false).start, new Attempt(20, false).start], 1_000).catch(
    () => {
      failedAt = Date.now()
    },
  )
  await vi.advanceTimersByTimeAsync(500)
  expect(failedAt).toBe(30)
})
