// Implements `Network` for browsers, and for other runtimes that have the web platform's globals.

import type { Network } from './network.js'

/** A page cannot choose its certificate authorities, so `_ca` has no effect. */
export function createNetwork(_ca?: string | Uint8Array): Network {
  return {
    fetch: (url, init) => fetch(url, init),
    openWebSocket: (url) => new WebSocket(url),
    close() {},
  }
}
