// Support for testing notifications.
//
// In these tests Chromium cannot reach a push service, so a local server takes its place. That
// server receives what the cluster sends, and DevTools delivers it to the service worker.

import { createDecipheriv, createECDH, hkdfSync, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import http from 'node:http'
import { buffer } from 'node:stream/consumers'
import { onCleanup, until } from './harness.mjs'

/** Starts a server that collects the payloads of a webhook at `/hook` and of Web Push at `/push`. */
export async function startPushService() {
  const key = createECDH('prime256v1')
  const auth = randomBytes(16)
  const keys = { p256dh: key.generateKeys('base64url'), auth: auth.toString('base64url') }
  const hooks = []
  const pushes = []
  const server = http
    .createServer(async (request, response) => {
      const body = await buffer(request)
      if (request.url === '/hook') hooks.push(JSON.parse(body))
      else pushes.push(JSON.parse(decrypt(body, key, auth)))
      response.writeHead(201).end()
    })
    .listen(0, '127.0.0.1')
  await once(server, 'listening')
  onCleanup(() => server.close().closeAllConnections())
  const url = `http://127.0.0.1:${server.address().port}`
  return { hooks, pushes, hookUrl: `${url}/hook`, subscription: { endpoint: `${url}/push`, keys } }
}

/** Decrypts a message of one record (RFC 8291, section 3.4). */
function decrypt(body, key, auth) {
  const salt = body.subarray(0, 16)
  const senderKey = body.subarray(21, 86)
  const record = body.subarray(86)
  const info = Buffer.concat([Buffer.from('WebPush: info\0'), key.getPublicKey(), senderKey])
  const secret = hkdfSync('sha256', key.computeSecret(senderKey), auth, info, 32)
  const derive = (name, length) =>
    Buffer.from(hkdfSync('sha256', secret, salt, `Content-Encoding: ${name}\0`, length))
  const padded = createDecipheriv(
    'aes-128-gcm',
    derive('aes128gcm', 16),
    derive('nonce', 12),
  ).update(record.subarray(0, -16))
  return padded.subarray(0, padded.lastIndexOf(2))
}

/** Runs in a page: makes the Push API subscribe to the local server, and lets `setHidden` hide the page. */
export function fakePushApi(json) {
  const subscription = () =>
    localStorage.subscribedKey && {
      options: {
        applicationServerKey: Uint8Array.fromBase64(localStorage.subscribedKey, {
          alphabet: 'base64url',
        }).buffer,
      },
      toJSON: () => json,
      unsubscribe: async () => delete localStorage.subscribedKey,
    }
  Object.assign(globalThis.PushManager?.prototype ?? {}, {
    getSubscription: async () => subscription() ?? null,
    async subscribe({ applicationServerKey }) {
      localStorage.subscribedKey = applicationServerKey
      return subscription()
    },
  })
  globalThis.setHidden = (hidden) => {
    const visibilityState = { value: hidden ? 'hidden' : 'visible', configurable: true }
    Object.defineProperties(document, {
      hidden: { value: hidden, configurable: true },
      visibilityState,
    })
    document.dispatchEvent(new Event('visibilitychange', { bubbles: true }))
  }
}

/**
 * Returns a handle on a person's service worker. The handle keeps working after the app's pages are
 * closed.
 */
export async function serviceWorkerOf({ context, url }) {
  const { origin } = new URL(url)
  const page = await context.newPage()
  await page.goto(`${origin}/icon.svg`)
  const devTools = await context.newCDPSession(page)
  let registrationId
  devTools.on('ServiceWorker.workerRegistrationUpdated', ({ registrations }) => {
    registrationId ??= registrations[0]?.registrationId
  })
  await devTools.send('ServiceWorker.enable')
  const worker = await until(
    'the service worker runs',
    () => registrationId && context.serviceWorkers()[0],
  )
  const shown = () =>
    page.evaluate(async () => {
      // See `LOCK` in clients/typescript/src/notification.ts.
      const all = await navigator.locks.request('synod-notification', async () =>
        (await navigator.serviceWorker.ready).getNotifications(),
      )
      return all.map(({ title, body }) => `${title}: ${body}`).sort()
    })
  return {
    shown,
    /** Waits until exactly these notifications are shown, each as `title: body`. */
    async shows(...expected) {
      let actual
      await until(
        () => `the notifications are [${expected}], not [${actual}]`,
        async () => String((actual = await shown())) === String(expected),
      )
    },
    push: (payload) =>
      devTools.send('ServiceWorker.deliverPushMessage', {
        origin,
        registrationId,
        data: JSON.stringify(payload),
      }),
    /**
     * Clicks the first notification. The browser does not let a scripted click focus or open a
     * window, so this returns what the service worker tried to open.
     */
    click: () =>
      worker.evaluate(async () => {
        const [notification] = await self.registration.getNotifications()
        return new Promise((resolve) => {
          self.WindowClient.prototype.focus = async () => resolve('an open tab')
          self.clients.openWindow = async (path) => resolve(path)
          self.dispatchEvent(
            Object.assign(new self.NotificationEvent('notificationclick', { notification }), {
              waitUntil() {},
            }),
          )
        })
      }),
  }
}
