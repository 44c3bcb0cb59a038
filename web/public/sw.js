// Service worker that caches the app's static files, so that it opens offline. It never handles API
// requests.

const CACHE_NAME = 'synod-shell-1'
/** After this long, the cached page is served instead. */
const NETWORK_TIMEOUT_MS = 1500

/** Caches the page and the files it references, and evicts those of earlier versions. */
async function cacheShell(response) {
  const cache = await caches.open(CACHE_NAME)
  const page = await response.clone().text()
  const names = [...page.matchAll(/(?:src|href)="(\/[^"]+)"/g)].map((match) => match[1])
  const cachedPaths = new Set((await cache.keys()).map((request) => new URL(request.url).pathname))
  await cache.addAll(names.filter((name) => !cachedPaths.has(name)))
  await cache.put('/', response)
  await Promise.all([...cachedPaths].filter((name) => name !== '/' && !names.includes(name)).map((name) => cache.delete(name)))
}

async function page() {
  const cached = await caches.match('/')
  const fresh = fetch('/', { cache: 'no-cache' }).then(async (response) => {
    if (!response.ok) throw new Error(String(response.status))
    await cacheShell(response.clone())
    return response
  })
  if (!cached) return fresh
  const timeout = new Promise((resolve) => setTimeout(() => resolve(cached), NETWORK_TIMEOUT_MS))
  return Promise.race([fresh.catch(() => cached), timeout])
}

self.addEventListener('install', (event) => {
  event.waitUntil(fetch('/', { cache: 'no-cache' }).then(cacheShell).then(() => self.skipWaiting()))
})
self.addEventListener('activate', (event) => event.waitUntil(self.clients.claim()))
self.addEventListener('fetch', (event) => {
  const url = new URL(event.request.url)
  if (event.request.method !== 'GET' || url.origin !== self.location.origin) return
  if (event.request.mode === 'navigate' && url.pathname === '/') event.respondWith(page())
  else if (url.pathname.startsWith('/assets/') || url.pathname === '/icon.svg' || url.pathname === '/manifest.webmanifest') {
    event.respondWith(caches.match(event.request).then((cached) => cached ?? fetch(event.request)))
  }
})
