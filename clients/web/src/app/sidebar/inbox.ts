// The order of the conversation list, and its unread total.

import type { Conversation } from '@synod/sdk'

/** If `capped`, there may be more than `count`. */
export interface UnreadCount {
  count: number
  capped: boolean
}

/**
 * Adds up the unread counts. It respects each conversation's notification level, as
 * `GET /v1/unread` does.
 */
export function unreadTotal(
  conversations: Pick<
    Conversation,
    'unread' | 'unreadCapped' | 'muted' | 'mentions' | 'mentionsOnly'
  >[],
): UnreadCount {
  const counted = conversations.filter(({ muted }) => !muted)
  return {
    count: counted.reduce((sum, row) => sum + (row.mentionsOnly ? row.mentions : row.unread), 0),
    capped: counted.some(({ unreadCapped, mentionsOnly }) => unreadCapped && !mentionsOnly),
  }
}

/**
 * Moves the pinned conversations to the front. The order within the pinned conversations, and
 * within the others, is kept.
 */
export function pinnedFirst(conversations: Conversation[]): Conversation[] {
  return [
    ...conversations.filter(({ pinned }) => pinned),
    ...conversations.filter(({ pinned }) => !pinned),
  ]
}
