// Tests the `WebSocket` and `fetch` of Chromium, from pages served by a node and by another origin.

import assert from 'node:assert/strict'
import { createHash, randomBytes, X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import http from 'node:http'
import tls from 'node:tls'
import { test, runTests, nodes, createUser, require } from './support.mjs'

const { chromium } = require('playwright-core')

/** Verifies a node's certificate and returns its SPKI hash, because Chromium has no flag to trust a CA. */
async function key(node) {
  const [host, port] = node.split(':')
  const socket = tls.connect({ host, port })
  await once(socket, 'secureConnect')
  const { publicKey } = new X509Certificate(socket.getPeerCertificate().raw)
  socket.destroy()
  return createHash('sha256')
    .update(publicKey.export({ type: 'spki', format: 'der' }))
    .digest('base64')
}

/** Runs in the page: connects, sends `payload` if given, and returns the first matching item. */
function talk({ node, token, payload, text }) {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(`wss://${node}/chat`)
    socket.onopen = () => socket.send(JSON.stringify({ token }))
    socket.onclose = ({ code }) => reject(new Error(`closed: ${code}`))
    socket.onerror = () => reject(new Error('connection failed'))
    socket.onmessage = ({ data }) => {
      const frame = JSON.parse(data)
      if (frame.connection_id && !frame.payload && !frame.messages && payload)
        socket.send(JSON.stringify({ connection_id: frame.connection_id, payload: [payload] }))
      const items = [frame, ...(frame.messages ?? [])].flatMap((one) => one.payload ?? [])
      const found = items.find((item) =>
        payload ? item.messageId === payload.messageId : item.messageText === text,
      )
      if (found) {
        socket.onclose = null
        socket.close(1000)
        resolve(found)
      }
    }
  })
}

/** Runs in the page: registers, logs in, uploads a file with tus and downloads it. Returns the final offset and the content. */
async function work({ node, name }) {
  const request = async (method, path, headers, body) => {
    const response = await fetch(`https://${node}${path}`, { method, headers, body })
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status}`)
    return response
  }
  const json = { 'content-type': 'application/json' }
  const user = JSON.stringify({ userId: name, password: 'a long password' })
  await request('POST', '/v1/users', json, user)
  const { accessToken } = await (await request('POST', '/v1/sessions', json, user)).json()
  const authorization = `Bearer ${accessToken}`
  const tus = { authorization, 'tus-resumable': '1.0.0' }
  const upload = (
    await request('POST', '/v1/uploads', { ...tus, 'upload-length': '5' })
  ).headers.get('location')
  const step = { ...tus, 'upload-offset': '0', 'content-type': 'application/offset+octet-stream' }
  const patched = await request('PATCH', upload, step, 'bytes')
  const file = await request('GET', `/v1.0/asset/${upload.split('-').at(-1)}`, { authorization })
  return [patched.headers.get('upload-offset'), await file.text()]
}

const keys = await Promise.all(nodes.map(key))
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: [
    '--no-sandbox',
    '--disable-gpu',
    `--ignore-certificate-errors-spki-list=${keys.join(',')}`,
  ],
})

/**
 * A server for pages of another origin. It must be local, because browsers block public pages from
 * reaching loopback.
 */
const application = http.createServer((_, response) =>
  response.writeHead(200, { 'content-type': 'text/html' }).end('<p>an application'),
)
application.listen(0, '127.0.0.1')
await once(application, 'listening')
const APPLICATION = `http://127.0.0.1:${application.address().port}/`

/** Opens a page at `address`, and runs the function `what` in it with the argument `how`. */
async function visit(address, how, what = talk) {
  const page = await browser.newPage()
  await page.goto(address)
  return page.evaluate(what, how)
}

for (const [from, address] of [
  ['their nodes', (node) => `https://${node}/`],
  ['an application', () => APPLICATION],
]) {
  test(`two users chat from pages that come from ${from}`, async () => {
    const ann = await createUser(`ann-${from.length}`, 0)
    const ben = await createUser(`ben-${from.length}`, 1)
    const payload = { receiverId: ben.name, messageId: 'm1', messageText: 'hello, <b>Ben</b>' }
    const response = await visit(address(nodes[0]), { node: nodes[0], token: ann.token, payload })
    assert.deepEqual([response.receivedServer, response.sequence], [true, 1])
    const got = await visit(address(nodes[1]), {
      node: nodes[1],
      token: ben.token,
      text: payload.messageText,
    })
    assert.equal(got.senderId, ann.name)
  })
}

test('a page of another origin registers, logs in and uploads a file with tus', async () => {
  const name = `page-${randomBytes(4).toString('hex')}`
  assert.deepEqual(await visit(APPLICATION, { node: nodes[0], name }, work), ['5', 'bytes'])
})

test('a browser gets close code 4401 for an invalid token', async () => {
  await assert.rejects(
    visit(APPLICATION, { node: nodes[0], token: 'nonsense', text: '' }),
    /closed: 4401/,
  )
})

await runTests()
