// Tests of when a user's devices are read.

import { expect, test } from 'vitest'
import { DevicePoller } from './poller.js'

/** Returns the seconds at which requests are made during two minutes. */
function requestTimes(poller: DevicePoller, isActive: (second: number) => boolean): number[] {
  return Array.from({ length: 120 }, (_, second) => second).filter((second) => {
    if (isActive(second)) poller.onActivity('ben', second * 1000)
    const user = poller.next(second * 1000)
    if (user) poller.onResponse(user, { retry: false })
    return user
  })
}

test('an idle conversation costs nothing, and a busy one a request a minute', () => {
  expect(requestTimes(new DevicePoller(), (second) => second === 5)).toEqual([5])
  expect(requestTimes(new DevicePoller(), () => true)).toEqual([0, 60])
})

test('a pause is polled at doubling intervals, which activity restarts', () => {
  const poller = new DevicePoller()
  poller.setPolled(new Set(['ben']))
  expect(requestTimes(poller, (second) => second === 110)).toEqual([
    0, 1, 3, 7, 15, 31, 61, 91, 110, 112, 116,
  ])
})
