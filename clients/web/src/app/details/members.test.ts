// Tests of the rules of the member list.

import { expect, test } from 'vitest'
import { byRole, cursorBefore } from './members'

test('owners and admins are listed first', () => {
  const members = byRole([
    { userId: 'b', role: 'member' },
    { userId: 'a', role: 'member' },
    { userId: 'y', role: 'admin' },
    { userId: 'z', role: 'owner' },
  ])
  expect(members.map(({ userId }) => userId)).toEqual(['z', 'y', 'a', 'b'])
})

test('the page after a cursor starts with the first id that has the prefix', () => {
  const ids = ['!a', 'an', 'anm~~z', 'ann', 'anna', 'b', 'b!c'].sort()
  const first = (prefix: string) => ids.find((id) => id > cursorBefore(prefix))
  expect(['ann', 'anna', '!', 'b', ''].map(first)).toEqual(['ann', 'anna', '!a', 'b', '!a'])
  expect(cursorBefore('b!') < 'b!c').toBe(true)
})
