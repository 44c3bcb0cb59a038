// A reverse proxy that routes one address to a live node, as in production. It also serves the
// built app, from the directory `SYNOD_WEB_DIST` if that is set.

import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import http from 'node:http'
import { extname, join } from 'node:path'
import { pipeline } from 'node:stream'
import tls from 'node:tls'
import { fileURLToPath } from 'node:url'

const DIST = process.env.SYNOD_WEB_DIST ?? fileURLToPath(new URL('../../../dist/', import.meta.url))
const TYPES = {
  '.html': 'text/html; charset=utf-8',
  '.js': 'text/javascript',
  '.wasm': 'application/wasm',
  '.css': 'text/css',
  '.svg': 'image/svg+xml',
  '.webmanifest': 'application/manifest+json',
}
/**
 * The timeout for connecting to a node. It is long enough for a TLS handshake on a busy machine. A
 * dead node causes no wait, because the connection is refused immediately.
 */
const CONNECT_TIMEOUT_MS = 5_000
/**
 * The proxy closes an idle connection before the node would, so that no request is sent just as the
 * node closes the connection.
 */
const IDLE_TIMEOUT_MS = 4_000

/**
 * Starts the proxy, which serves the app and all nodes at one address.
 *
 * `cut()` takes the proxy offline, `restore()` brings it back, and `dropConnections()` closes its
 * open sockets. While `acceptsConnections` is false, only plain HTTP requests pass. `served` lists
 * the app's files that were requested.
 */
export async function startProxy(ports) {
  const sockets = new Set()
  let up = true
  let first = 0
  const proxy = { connections: 0, acceptsConnections: true, served: [] }

  /** Tries the nodes in turn, starting with the last one that accepted a connection. */
  const connectToNode = async () => {
    for (let turn = 0; turn < ports.length; turn += 1) {
      const at = (first + turn) % ports.length
      const socket = tls.connect({
        host: '127.0.0.1',
        port: ports[at],
        rejectUnauthorized: false,
        ALPNProtocols: ['http/1.1'],
      })
      const open = await Promise.race([
        once(socket, 'secureConnect').then(
          () => true,
          () => false,
        ),
        new Promise((resolve) => setTimeout(resolve, CONNECT_TIMEOUT_MS, false).unref()),
      ])
      if (open) {
        first = at
        return socket.setNoDelay()
      }
      socket.destroy()
    }
    throw new Error('no node is alive')
  }

  /** Keeps connections to the nodes open, which saves a TLS handshake for each request. */
  const agent = new http.Agent({ keepAlive: true, timeout: IDLE_TIMEOUT_MS })
  agent.createConnection = (_, done) => {
    connectToNode().then((socket) => done(null, socket), done)
  }

  const server = http.createServer(async (request, response) => {
    try {
      const name = request.url.split('?')[0].slice(1) || 'index.html'
      if (TYPES[extname(name)] && !name.includes('..')) {
        const bytes = await readFile(join(DIST, name))
        proxy.served.push(name)
        const caching = name.startsWith('assets/') ? 'max-age=3600, immutable' : 'no-cache'
        return response
          .writeHead(200, { 'content-type': TYPES[extname(name)], 'cache-control': caching })
          .end(bytes)
      }
      const passed = http.request({
        agent,
        path: request.url,
        method: request.method,
        headers: request.headers,
      })
      passed.on('response', (reply) =>
        pipeline(reply, response.writeHead(reply.statusCode, reply.headers), () => {}),
      )
      passed.on('error', () =>
        response.headersSent ? response.destroy() : response.writeHead(502).end(),
      )
      response.on('close', () => {
        if (!response.writableFinished) passed.destroy()
      })
      request.pipe(passed)
    } catch {
      response.writeHead(502).end()
    }
  })
  server.on('connection', (socket) => {
    sockets.add(socket)
    socket.on('close', () => sockets.delete(socket))
    if (!up) socket.destroy()
  })
  server.on('upgrade', async (request, client, head) => {
    client.on('error', () => {})
    if (!proxy.acceptsConnections) return client.destroy()
    try {
      const node = await connectToNode()
      // The client may have disconnected while the proxy was connecting to the node. Its `close`
      // event will not fire again, so clean up here.
      if (client.destroyed) return node.destroy()
      const headers = request.rawHeaders.flatMap((name, at, all) =>
        at % 2 === 0 ? [`${name}: ${all[at + 1]}`] : [],
      )
      node.write(`${request.method} ${request.url} HTTP/1.1\r\n${headers.join('\r\n')}\r\n\r\n`)
      node.write(head)
      node.on('error', () => client.destroy())
      // If the node ended its stream cleanly, keep reading from the client. The client's socket
      // closes only after the proxy has read it to the end.
      node.on('close', () => (node.readableEnded ? client.unpipe().resume() : client.destroy()))
      client.on('close', () => {
        proxy.connections -= 1
        node.destroy()
      })
      proxy.connections += 1
      node.pipe(client).pipe(node)
    } catch {
      client.destroy()
    }
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return Object.assign(proxy, {
    url: `http://localhost:${server.address().port}/`,
    /** The node that gets the next connection. */
    node: () => first + 1,
    cut() {
      up = false
      for (const socket of sockets) socket.destroy()
    },
    restore() {
      up = true
    },
    dropConnections() {
      for (const socket of sockets) socket.destroy()
    },
    stop() {
      for (const socket of sockets) socket.destroy()
      agent.destroy()
      server.close()
    },
  })
}
