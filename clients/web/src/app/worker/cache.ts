// Caches the app's static files, so that it opens offline. It never handles API requests.

const CACHE_NAME = 'synod-shell-1'
/** If the network has not delivered the page after this long, the cached page is served instead. */
const NETWORK_TIMEOUT_MS = 1500

/**
 * Returns the paths of the encryption module and the highlighter. They are large and some users never
 * need them, so they are cached only when the page asks for them.
 */
function lazyPaths(page: string): string[] {
  return [...page.matchAll(/name="kept-once-fetched" content="([^"]+)"/g)].map((match) => match[1]!)
}

/** Caches the page and the files it references, and evicts those of earlier versions. */
export async function cacheShell(response: Response): Promise<void> {
  const cache = await caches.open(CACHE_NAME)
  const page = await response.clone().text()
  const names = [...page.matchAll(/(?:src|href)="(\/[^"]+)"/g)].map((match) => match[1]!)
  const cachedPaths = new Set((await cache.keys()).map((request) => new URL(request.url).pathname))
  await cache.addAll(names.filter((name) => !cachedPaths.has(name)))
  await cache.put('/', response)
  const current = ['/', ...names, ...lazyPaths(page)]
  await Promise.all(
    [...cachedPaths].filter((name) => !current.includes(name)).map((name) => cache.delete(name)),
  )
}

async function staticFile(request: Request): Promise<Response> {
  const cached = await caches.match(request)
  if (cached) return cached
  const response = await fetch(request)
  // A full disk must not fail the request.
  if (response.ok) await keepIfLazy(request, response).catch(() => {})
  return response
}

async function keepIfLazy(request: Request, response: Response): Promise<void> {
  const cache = await caches.open(CACHE_NAME)
  const page = (await (await cache.match('/'))?.text()) ?? ''
  const { pathname } = new URL(request.url)
  if (lazyPaths(page).includes(pathname)) await cache.put(pathname, response.clone())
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
  return isStatic ? staticFile(request) : undefined
}
