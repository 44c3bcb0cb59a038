import { expect, test } from 'vitest'
import { formatUnread } from '../format'
import { unreadTotal } from './inbox'

test('the total leaves out muted conversations, and is capped if one of its parts is', () => {
  const capped = { unread: 500, unreadCapped: true }
  expect(
    formatUnread(unreadTotal([{ unread: 2 }, { unread: 3 }, { ...capped, muted: true }])),
  ).toBe('5')
  expect(formatUnread(unreadTotal([{ unread: 2 }, capped]))).toBe('502+')
})
