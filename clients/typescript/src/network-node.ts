// Implements `Network` for Node.js. The globals are not enough there: the global `fetch` cannot be
// given a certificate authority, and there is no global WebSocket before version 22.

import type { Socket } from 'node:net'
import { Agent, buildConnector, fetch, WebSocket, type RequestInit } from 'undici'
import type { Network } from './network.js'

/** How long a socket gets to flush before it is destroyed. */
const CLOSE_TIMEOUT_MS = 1_000

/**
 * Creates the network. If `ca` is given, its PEM certificates replace the default certificate
 * authorities.
 */
export function createNetwork(ca?: string | Uint8Array): Network {
  const connector = buildConnector(ca ? { ca: Buffer.from(ca) } : {})
  // Track the sockets here, because the HTTP agent does not know all of them. It forgets a socket
  // once that is upgraded to a WebSocket, and it does not know a socket that is still connecting.
  const sockets = new Set<Socket>()
  const dispatcher = new Agent({
    connect(options, callback) {
      const socket = connector(options, callback) as unknown as Socket
      sockets.add(socket.once('close', () => sockets.delete(socket)))
    },
  })
  return {
    fetch: (url, init) =>
      fetch(url, { ...(init as RequestInit), dispatcher }) as unknown as Promise<Response>,
    openWebSocket: (url) => new WebSocket(url, { dispatcher }) as unknown as globalThis.WebSocket,
    close() {
      void dispatcher.destroy().catch(() => {})
      for (const socket of sockets) socket.end()
      setTimeout(() => {
        for (const socket of sockets) socket.destroy(new Error('the client was closed'))
      }, CLOSE_TIMEOUT_MS).unref()
    },
  }
}
