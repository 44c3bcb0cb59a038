import { expect, test } from 'vitest'
import { formatUnread } from '../format'
import { unreadTotal } from './inbox'

test('at the level `mentions`, only those count', () => {
  const busy = { unread: 500, unreadCapped: true, mentions: 2, mentionsOnly: true }
  expect(formatUnread(unreadTotal([busy]))).toBe('2')
})

test('the total leaves out muted conversations, and is capped if one of its parts is', () => {
  const capped = { unread: 500, mentions: 0, unreadCapped: true }
  expect(
    formatUnread(
      unreadTotal([
        { unread: 2, mentions: 0 },
        { unread: 3, mentions: 0 },
        { ...capped, muted: true },
      ]),
    ),
  ).toBe('5')
  expect(formatUnread(unreadTotal([{ unread: 2, mentions: 0 }, capped]))).toBe('502+')
})
