// The order of the conversation list, and its unread total.

import type { Conversation } from '@synod/sdk'

/** If `capped`, there may be more than `count`. */
export interface UnreadCount {
  count: number
  capped: boolean
}

/** Leaves out muted conversations, as `GET /v1/unread` does. */
export function unreadTotal(
  conversations: Pick<Conversation, 'unread' | 'unreadCapped' | 'muted'>[],
): UnreadCount {
  const counted = conversations.filter(({ muted }) => !muted)
  return {
    count: counted.reduce((sum, { unread }) => sum + unread, 0),
    capped: counted.some(({ unreadCapped }) => unreadCapped),
  }
}

/** Keeps the order within the pinned conversations and within the others. */
export function pinnedFirst(conversations: Conversation[]): Conversation[] {
  return [
    ...conversations.filter(({ pinned }) => pinned),
    ...conversations.filter(({ pinned }) => !pinned),
  ]
}
