// Shared by the JavaScript scripts: cluster addresses, package lookup, test users and a test runner.

import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { createRequire } from 'node:module'

/** Addresses of the running nodes. Node.js trusts their CA through `NODE_EXTRA_CA_CERTS`. */
export const nodes = process.env.SYNOD_NODES.split(' ')
/** Resolves packages through `NODE_PATH`, which `import` ignores. */
export const require = createRequire(import.meta.url)
/** A random suffix, so that user names do not collide between runs. */
const RUN = randomBytes(4).toString('hex')

const tests = []
export const test = (what, run) => tests.push([what, run])

/** Runs all tests and prints their number. Exits at the first failure. */
export async function runTests() {
  for (const [what, run] of tests) {
    try {
      await run()
    } catch (error) {
      console.error(`failed: ${what}\n`, error)
      process.exit(1)
    }
  }
  console.log(`${tests.length} tests passed`)
  process.exit(0)
}

/** Sends a request with an optional JSON body to a node. */
export async function call(node, method, path, { token, body } = {}) {
  const headers = {
    'content-type': 'application/json',
    ...(token && { authorization: `Bearer ${token}` }),
  }
  return fetch(`https://${nodes[node % nodes.length]}${path}`, {
    method,
    headers,
    body: body && JSON.stringify(body),
  })
}

/** Registers a user and opens a session. */
export async function createUser(name, node = 0) {
  const user = { userId: `${name}-${RUN}`, password: `${name} has a long password` }
  assert.equal((await call(node, 'POST', '/v1/users', { body: user })).status, 201)
  const session = await call(node, 'POST', '/v1/sessions', {
    body: { ...user, deviceName: 'script' },
  })
  return { name: user.userId, token: (await session.json()).accessToken }
}
