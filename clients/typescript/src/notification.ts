// Shows one system notification for each conversation, shared by all tabs and the service worker.
//
// The notification's tag is the conversation's id, and its `data` says which message it shows. This
// lets a second tab, or the service worker, see that a message is already shown. It then neither
// alerts the user again, nor replaces the message's text with an unread count.

import type { ConversationId } from './ids.js'

/**
 * A notification makes no sound if it replaces one that alerted the user less than this long ago.
 */
const ALERT_INTERVAL_MS = 5_000

/**
 * The name of the Web Lock that is held for every access to the notifications.
 *
 * The lock also avoids a problem in Chromium, which loses track of a notification if the
 * notifications are listed while it is being shown.
 */
const LOCK = 'synod-notification'

export interface NotificationContent {
  title: string
  body: string
  icon?: string
}

/** The `data` of a notification. */
export interface NotificationData {
  conversationId: ConversationId
  seq: number
  /**
   * Whether the notification was made from a push, which has no message content, or from a message
   * that a tab received.
   */
  source: 'push' | 'message'
  /** When the user was last alerted, in milliseconds since the Unix epoch. */
  alertedAt: number
}

/**
 * The parts of a `ServiceWorkerRegistration` that this module uses. They are declared here so that
 * the types need no DOM library.
 */
export interface NotificationWorker {
  getNotifications(filter?: {
    tag: string
  }): Promise<(NotificationContent & { tag: string; data: unknown; close(): void })[]>
  showNotification(
    title: string,
    options: {
      body: string
      icon?: string
      tag: string
      data: unknown
      renotify: boolean
      silent: boolean
    },
  ): Promise<void>
}

/** Returns the data of a notification that `showNotification` created, and undefined for any other. */
export function notificationData({
  tag,
  data,
}: {
  tag: string
  data: unknown
}): NotificationData | undefined {
  return (data as NotificationData | null | undefined)?.conversationId === tag
    ? (data as NotificationData)
    : undefined
}

/**
 * Shows a conversation's notification, unless the current one is newer or more informative. Rejects
 * if the permission to show notifications is missing.
 */
export async function showNotification(
  worker: NotificationWorker,
  { conversationId, seq, source }: Omit<NotificationData, 'alertedAt'>,
  content: NotificationContent,
): Promise<void> {
  const show = async (
    { title, body, icon }: NotificationContent,
    data: NotificationData,
    renotify: boolean,
  ) => {
    const replaced = await worker.getNotifications({ tag: conversationId })
    await worker.showNotification(title, {
      body,
      ...(icon && { icon }),
      tag: conversationId,
      data,
      renotify,
      silent: !renotify, // Safari has no `renotify`, and its default differs between devices.
    })
    // On an iPhone, a notification does not replace those with the same tag, so close the old ones
    // explicitly.
    if ((await worker.getNotifications({ tag: conversationId })).length > 1)
      for (const notification of replaced) notification.close()
  }
  await navigator.locks.request(LOCK, async () => {
    const [current] = await worker.getNotifications({ tag: conversationId })
    const old = current && notificationData(current)
    if (!old || seq > old.seq) {
      const isQuiet = old !== undefined && Date.now() - old.alertedAt < ALERT_INTERVAL_MS
      await show(
        content,
        { conversationId, seq, source, alertedAt: isQuiet ? old.alertedAt : Date.now() },
        !isQuiet,
      )
    } else if (source === 'push') {
      await show(current, old, false) // Safari ends a subscription whose pushes show nothing.
    } else if (seq === old.seq && (old.source === 'push' || content.body !== current.body)) {
      await show(content, { ...old, source }, false)
    }
  })
}

/** Closes the obsolete notifications among those that `showNotification` created. */
export async function closeNotifications(
  worker: NotificationWorker,
  isObsolete: (data: NotificationData) => boolean,
): Promise<void> {
  await navigator.locks.request(LOCK, async () => {
    for (const notification of await worker.getNotifications()) {
      const data = notificationData(notification)
      if (data && isObsolete(data)) notification.close()
    }
  })
}
