// Test fixtures: a real three-node cluster, and a reverse proxy that routes one address to a live
// node, as in production. The proxy also serves the built app.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import http from 'node:http'
import https from 'node:https'
import { tmpdir } from 'node:os'
import { extname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import tls from 'node:tls'

const DIST = fileURLToPath(new URL('../../dist/', import.meta.url))
const TYPES = { '.html': 'text/html; charset=utf-8', '.js': 'text/javascript', '.css': 'text/css', '.svg': 'image/svg+xml', '.webmanifest': 'application/manifest+json' }
const NODES = [1, 2, 3]
/** Allows for bootstrapping on a busy machine. */
const STARTUP_TIMEOUT_MS = 90_000
/** Allows for a TLS handshake on a busy machine. A dead node refuses immediately. */
const CONNECT_TIMEOUT_MS = 5_000

/** Starts a cluster that ends with this process. */
export async function startCluster(binary, portBase) {
  const data = await mkdtemp(join(tmpdir(), 'synod-web-'))
  const arguments_ = ['demo', '--no-chaos', '--data', data, '--port-base', String(portBase)]
  const demo = spawn(binary, arguments_, { stdio: ['ignore', 'pipe', 'pipe'] })
  let output = ''
  for (const stream of [demo.stdout, demo.stderr]) stream.on('data', (chunk) => { output = (output + chunk).slice(-10_000) })
  const ports = NODES.map((node) => portBase + 10 * (node - 1))
  const until = Date.now() + STARTUP_TIMEOUT_MS
  // The cluster is ready once the demo's first user can sign in on every node.
  while (!(await canSignIn(data, ports))) {
    if (demo.exitCode !== null || Date.now() > until) throw new Error(`the cluster did not start:\n${output}`)
    await new Promise((resolve) => setTimeout(resolve, 250))
  }
  return {
    data, ports,
    async kill(node) { process.kill(await pidOf(join(data, `node-${node}`, 'node.toml')), 'SIGKILL') },
    async stop() {
      demo.kill('SIGINT')
      if (demo.exitCode === null) await once(demo, 'exit')
      await rm(data, { recursive: true, force: true })
    },
  }
}

async function canSignIn(data, ports) {
  try {
    const { people } = JSON.parse(await readFile(join(data, 'demo.json'), 'utf8'))
    const [userId, password] = people[0]
    return await Promise.all(ports.map((port) => status(port, { userId, password }))).then((all) => all.every((code) => code === 201))
  } catch {
    return false
  }
}

function status(port, body) {
  return new Promise((resolve, reject) => {
    const options = { host: '127.0.0.1', port, path: '/v1/sessions', method: 'POST', rejectUnauthorized: false, headers: { 'content-type': 'application/json' } }
    const request = https.request(options, (reply) => { reply.resume(); resolve(reply.statusCode) })
    request.on('error', reject)
    request.end(JSON.stringify(body))
  })
}

async function pidOf(config) {
  for (const pid of await readdir('/proc')) {
    const line = /^\d+$/.test(pid) ? await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '') : ''
    if (line.includes(config)) return Number(pid)
  }
  throw new Error(`no process has ${config}`)
}

/**
 * Starts one address for the app and all nodes. `cut()` takes it offline, `restore()` brings it
 * back, and `dropConnections()` closes open sockets. With `acceptsConnections` off, only HTTP
 * requests pass.
 */
export async function startProxy(ports) {
  const sockets = new Set()
  let up = true
  let first = 0
  const proxy = { connections: 0, acceptsConnections: true }

  /** Tries the nodes in turn, from the last one that served. */
  const connectToNode = async () => {
    for (let turn = 0; turn < ports.length; turn += 1) {
      const at = (first + turn) % ports.length
      const socket = tls.connect({ host: '127.0.0.1', port: ports[at], rejectUnauthorized: false, ALPNProtocols: ['http/1.1'] })
      const open = await Promise.race([once(socket, 'secureConnect').then(() => true, () => false), new Promise((resolve) => setTimeout(resolve, CONNECT_TIMEOUT_MS, false))])
      if (open) { first = at; return socket }
      socket.destroy()
    }
    throw new Error('no node is alive')
  }

  const server = http.createServer(async (request, response) => {
    try {
      const name = request.url === '/' ? 'index.html' : request.url.slice(1)
      if (TYPES[extname(name)] && !name.includes('..')) {
        const bytes = await readFile(join(DIST, name))
        return response.writeHead(200, { 'content-type': TYPES[extname(name)] }).end(bytes)
      }
      const socket = await connectToNode()
      const passed = http.request({ createConnection: () => socket, path: request.url, method: request.method, headers: { ...request.headers, connection: 'close' } })
      passed.on('response', (reply) => { response.writeHead(reply.statusCode, reply.headers); reply.pipe(response) })
      passed.on('error', () => response.destroy())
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
      // The client left, and `close` will not fire again.
      if (client.destroyed) return node.destroy()
      const headers = request.rawHeaders.flatMap((name, at, all) => (at % 2 === 0 ? [`${name}: ${all[at + 1]}`] : []))
      node.write(`${request.method} ${request.url} HTTP/1.1\r\n${headers.join('\r\n')}\r\n\r\n`)
      node.write(head)
      node.on('error', () => client.destroy())
      node.on('close', () => { if (!node.readableEnded) client.destroy() })
      client.on('close', () => { proxy.connections -= 1; node.destroy() })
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
    /** The node that gets the next request. */
    node: () => NODES[first],
    cut() { up = false; for (const socket of sockets) socket.destroy() },
    restore() { up = true },
    dropConnections() { for (const socket of sockets) socket.destroy() },
    stop() { for (const socket of sockets) socket.destroy(); server.close() },
  })
}
