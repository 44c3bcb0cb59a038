// The service worker, built to /sw.js. It serves the app offline, shows Web Push notifications, and
// opens the conversation of a notification that the user clicks.

import { findConversation, notificationData, parsePush, showNotification } from '@synod/sdk/push'
import { t } from '../i18n'
import { cacheShell, respondTo } from './cache'

// TypeScript's type library for workers conflicts with the one for pages, so these interfaces
// declare the parts of the worker API that are used here.
interface WorkerEvents {
  install: object
  activate: object
  fetch: { request: Request; respondWith(response: Promise<Response>): void }
  push: { data: { json(): unknown } | null }
  notificationclick: { notification: Notification }
}
interface Tab {
  url: string
  focus(): Promise<unknown>
  postMessage(message: unknown): void
}
declare const self: {
  registration: ServiceWorkerRegistration
  clients: {
    claim(): Promise<void>
    matchAll(options: object): Promise<Tab[]>
    openWindow(url: string): Promise<unknown>
  }
  skipWaiting(): Promise<void>
  addEventListener<Type extends keyof WorkerEvents>(
    type: Type,
    listener: (event: WorkerEvents[Type] & { waitUntil(work: Promise<unknown>): void }) => void,
  ): void
}

async function onPush(data: WorkerEvents['push']['data']): Promise<void> {
  const push = parsePush(data)
  if (!push) return
  await t.useBrowserLanguage()
  const title = (await findConversation(push.conversationId))?.title ?? t('app.title')
  const body = t('notifications.count', { count: Math.max(1, push.unread) })
  await showNotification(
    self.registration,
    { ...push, source: 'push' },
    { title, body, icon: '/icon.svg' },
  )
}

/**
 * Opens a conversation in the most recently focused tab, or in a new tab. In the tab,
 * notifications/notifications.svelte.ts then shows the conversation.
 */
async function openConversation(id: string): Promise<void> {
  const tab = (await self.clients.matchAll({ type: 'window', includeUncontrolled: true })).find(
    ({ url }) => new URL(url).pathname === '/',
  )
  tab?.postMessage({ openConversation: id })
  await (tab?.focus() ?? self.clients.openWindow(`/#conversation=${id}`))
}

self.addEventListener('install', (event) =>
  event.waitUntil(
    fetch('/', { cache: 'no-cache' })
      .then(cacheShell)
      .then(() => self.skipWaiting()),
  ),
)
self.addEventListener('activate', (event) => event.waitUntil(self.clients.claim()))
self.addEventListener('fetch', (event) => {
  const response = respondTo(event.request)
  if (response) event.respondWith(response)
})
self.addEventListener('push', (event) => event.waitUntil(onPush(event.data)))
self.addEventListener('notificationclick', (event) => {
  const data = notificationData(event.notification)
  event.notification.close()
  if (data) event.waitUntil(openConversation(data.conversationId))
})
