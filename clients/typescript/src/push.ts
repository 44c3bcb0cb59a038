// `@synod/sdk/push`, for service workers: reads a Web Push payload, looks up its conversation in
// the data that the page has stored, and shows the notification. It needs no token, and stores nothing.

import type { ConversationId } from './ids.js'
import type { ProfileRow } from './profiles/store.js'
import type { Conversation } from './records.js'

export { notificationData, showNotification, type NotificationData } from './notification.js'

/** A push notification. It has no message content. */
export interface PushMessage {
  /**
   * The id of the conversation. Use it as the notification's `tag`, so that a newer notification
   * replaces an older one.
   */
  conversationId: ConversationId
  /** The newest message's sequence number. */
  seq: number
  /** The number of unread messages in the conversation. */
  unread: number
}

/** What a notification needs for its text and its click target. `title` is a group's name or a user's display name. */
export type PushConversation = Pick<Conversation, 'peer' | 'kind' | 'title'>

/** Parses the `data` of a `push` event. Returns undefined if it is not a notification from Synod. */
export function parsePush(data: { json(): unknown } | null | undefined): PushMessage | undefined {
  try {
    const { conversationId, sequence, unread } = data?.json() as Record<string, unknown>
    if (
      typeof conversationId !== 'string' ||
      !/^[0-9a-f]{32}$/.test(conversationId) ||
      !isCount(sequence) ||
      !isCount(unread)
    )
      return undefined
    return { conversationId, seq: sequence, unread }
  } catch {
    return undefined // It is not a JSON object.
  }
}

function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0
}

/**
 * Returns the stored conversation. Resolves to undefined if this browser does not know it yet, if
 * nobody is signed in, or if the storage fails.
 *
 * `storageName` is the name of the client's `indexedDbStorage`. You can omit it if the client was
 * created without `userId` and its `url` is the page's origin.
 */
export async function findConversation(
  id: ConversationId,
  storageName = 'synod',
): Promise<PushConversation | undefined> {
  let db: IDBDatabase | undefined
  try {
    // The service worker may be from a different release than the page, so it must neither create
    // nor upgrade the database.
    const opening = indexedDB.open(storageName)
    opening.onupgradeneeded = () => opening.transaction?.abort()
    db = await settled(opening)
    const tx = db.transaction(['meta', 'conversations', 'profiles'])
    const [sessions, row] = await Promise.all([
      settled(tx.objectStore('meta').count('session')),
      settled<Conversation | undefined>(tx.objectStore('conversations').get(id)),
    ])
    if (sessions === 0 || !row) return undefined
    const user =
      row.kind === 'direct'
        ? await settled<ProfileRow | undefined>(tx.objectStore('profiles').get(row.peer.name))
        : undefined
    return { peer: row.peer, kind: row.kind, title: user?.profile?.displayName || row.title }
  } catch {
    return undefined // A browser requires a notification for every push, so the caller must go on.
  } finally {
    db?.close()
  }
}

function settled<T>(request: IDBRequest<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = (event) => {
      event.preventDefault() // Firefox would also report it as an uncaught error.
      reject(request.error)
    }
  })
}
