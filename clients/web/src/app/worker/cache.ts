// Caches the app's static files, so that it opens offline. It never handles API requests.

const CACHE_NAME = 'synod-shell-1'
/** After this long, the cached page is served instead. */
const NETWORK_TIMEOUT_MS = 1500

/** Caches the page and the files it references, and evicts those of earlier versions. */
export async function cacheShell(response: Response): Promise<void> {
  const cache = await caches.open(CACHE_NAME)
  const page = await response.clone().text()
  const names = [...page.matchAll(/(?:src|href)="(\/[^"]+)"/g)].map((match) => match[1]!)
  const cachedPaths = new Set((await cache.keys()).map((request) => new URL(request.url).pathname))
  await cache.addAll(names.filter((name) => !cachedPaths.has(name)))
  await cache.put('/', response)
  await Promise.all(
    [...cachedPaths]
      .filter((name) => name !== '/' && !names.includes(name))
      .map((name) => cache.delete(name)),
  )
}

async function page(): Promise<Response> {
  const cached = await caches.match('/')
  const fresh = fetch('/', { cache: 'no-cache' }).then(async (response) => {
    if (!response.ok) throw new Error(String(response.status))
    await cacheShell(response.clone())
    return response
  })
  if (!cached) return fresh
  const timeout = new Promise<Response>((resolve) =>
    setTimeout(() => resolve(cached), NETWORK_TIMEOUT_MS),
  )
  return Promise.race([fresh.catch(() => cached), timeout])
}

/** Returns the response to a request for one of the app's files, and undefined for any other request. */
export function respondTo(request: Request): Promise<Response> | undefined {
  const { origin, pathname } = new URL(request.url)
  if (request.method !== 'GET' || origin !== location.origin) return undefined
  if (request.mode === 'navigate' && pathname === '/') return page()
  const isStatic =
    pathname.startsWith('/assets/') ||
    pathname === '/icon.svg' ||
    pathname === '/manifest.webmanifest'
  return isStatic ? caches.match(request).then((cached) => cached ?? fetch(request)) : undefined
}
