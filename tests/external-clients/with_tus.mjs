// Tests resumable uploads with `tus-js-client` on Node.js.

import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { call, test, runTests, nodes, createUser, require } from './support.mjs'

const tus = require('tus-js-client')
const CONTENT = randomBytes(6_000_000)

/** Starts or resumes an upload and waits for it. Aborts it after `cut` bytes. */
function upload(user, node, options = {}, cut = Infinity) {
  return new Promise((resolve, reject) => {
    const one = new tus.Upload(CONTENT, {
      endpoint: `https://${nodes[node % nodes.length]}/v1/uploads`,
      headers: { Authorization: `Bearer ${user.token}` },
      metadata: { filename: 'Grüße.bin', filetype: 'application/x-thing' },
      retryDelays: [100, 500, 1000],
      onProgress: (sent) => {
        if (sent >= cut) one.abort().then(() => resolve(one), reject)
      },
      onSuccess: () => resolve(one),
      onError: reject,
      ...options,
    })
    one.start()
  })
}

/** Downloads an upload from the given node. */
async function download(user, url, node) {
  const asset = url.split('-').at(-1)
  const response = await call(node, 'GET', `/v1.0/asset/${asset}`, { token: user.token })
  assert.equal(response.status, 200)
  assert.equal(response.headers.get('content-type'), 'application/x-thing')
  return Buffer.from(await response.arrayBuffer())
}

test('a file uploads in one request, in chunks, and with data in the creation request', async () => {
  const user = await createUser('tus')
  for (const options of [
    {},
    { chunkSize: 1_000_000 },
    { chunkSize: 1_000_000, uploadDataDuringCreation: true },
  ]) {
    const { url } = await upload(user, 0, options)
    assert.ok((await download(user, url, 1)).equals(CONTENT))
  }
})

test('an interrupted upload resumes on another node', async () => {
  const user = await createUser('cut')
  for (const chunkSize of [Infinity, 1_000_000]) {
    const half = await upload(user, 0, { chunkSize }, 3_000_000)
    const uploadUrl = half.url.replace(nodes[0], nodes[1])
    let first
    const whole = await upload(user, 1, {
      uploadUrl,
      chunkSize,
      onProgress: (sent) => {
        first ??= sent
      },
    })
    assert.ok(first > 0, 'the upload resumed instead of restarting')
    assert.ok((await download(user, whole.url, 0)).equals(CONTENT))
  }
})

test('a terminated upload is deleted', async () => {
  const user = await createUser('gone')
  const half = await upload(user, 0, { chunkSize: 1_000_000 }, 2_000_000)
  await half.abort(true)
  const path = new URL(half.url).pathname
  assert.equal(
    (
      await fetch(`https://${nodes[0]}${path}`, {
        method: 'HEAD',
        headers: { authorization: `Bearer ${user.token}`, 'tus-resumable': '1.0.0' },
      })
    ).status,
    404,
  )
})

await runTests()
