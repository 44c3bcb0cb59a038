// Runs the built package in a context that has only the globals of React Native.
//
// The context has no `crypto`, `TextDecoder`, `structuredClone`, IndexedDB, `window`, `document` or
// `navigator`. As in React Native, a response has no `body` stream, and a signal has no
// `throwIfAborted`.

import assert from 'node:assert/strict'
import { join } from 'node:path'
import { createContext, runInContext } from 'node:vm'
import { WebSocket } from 'undici'
import { build } from 'vite'
import { REPOSITORY } from './support.mjs'

/** Bundles the package and its dependencies into one script, as an app's bundler does. */
export async function bundle() {
  const root = join(REPOSITORY, 'clients/typescript')
  const [{ output }] = await build({
    root,
    configFile: false,
    logLevel: 'error',
    resolve: { conditions: ['react-native'] },
    build: {
      write: false,
      minify: false,
      lib: { entry: join(root, 'dist/index.js'), formats: ['iife'], name: 'sdk' },
    },
  })
  // The bundle must not refer to the encryption module. Other runtimes locate that module with
  // `import.meta`, which Metro, React Native's bundler, rejects.
  assert.doesNotMatch(output[0].code, /e2ee\.wasm|application\/wasm/)
  return output[0].code
}

class PlainAbortController extends AbortController {
  constructor() {
    super()
    this.signal.throwIfAborted = undefined
  }
}

/**
 * Starts an app whose AsyncStorage is the map `items`. If `isOffline` is set, the app's requests
 * fail. The returned `kill` stops the app's timers, sockets and writes without notifying the app.
 */
export function startApp(script, items, { isOffline = false } = {}) {
  const timers = new Set()
  const sockets = new Set()
  let isKilled = false
  const unlessKilled =
    (call) =>
    (...args) =>
      new Promise((resolve) =>
        setImmediate(() => {
          if (!isKilled) resolve(call(...args))
        }),
      )
  const context = createContext({
    console,
    URL,
    URLSearchParams,
    TextEncoder,
    Blob,
    Response,
    atob,
    btoa,
    clearTimeout,
    AbortController: PlainAbortController,
    setTimeout(callback, ms) {
      const timer = isKilled ? undefined : setTimeout(callback, ms)
      timers.add(timer)
      return timer
    },
    fetch: unlessKilled(async (url, init) => {
      if (isOffline) throw new TypeError('Network request failed')
      return Object.defineProperty(await fetch(url, init), 'body', { value: undefined })
    }),
    WebSocket: function (url) {
      if (isOffline || isKilled) throw new Error('Network request failed')
      const socket = new WebSocket(url)
      sockets.add(socket)
      return socket
    },
  })
  // Make `TextEncoder` return this context's own `Uint8Array` instead of the host's, because the
  // libraries check for that type.
  runInContext(
    'TextEncoder = ((Host) => class { encode(text) { return Uint8Array.from(new Host().encode(text)) } })(TextEncoder)',
    context,
  )
  runInContext(script, context)
  return {
    sdk: context.sdk,
    evaluate: (code) => runInContext(code, context),
    asyncStorage: {
      getAllKeys: unlessKilled(() => [...items.keys()]),
      getItem: unlessKilled((key) => items.get(key) ?? null),
      setItem: unlessKilled((key, value) => items.set(key, value)),
      removeItem: unlessKilled((key) => items.delete(key)),
    },
    kill() {
      isKilled = true
      for (const timer of timers) clearTimeout(timer)
      for (const socket of sockets) socket.close()
    },
  }
}
