// Tests of uploads, downloads and media URLs, against a stubbed `fetch`.

import { afterEach, expect, test, vi } from 'vitest'
import type { LiveEvent } from '../core.js'
import { SEGMENT_BYTES } from '../keys/file.js'
import { createNetwork } from '../network-browser.js'
import { RestClient } from '../rest.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import { sniffType } from './content-type.js'
import { Files } from './files.js'
import { toOutgoingFile, Uploader } from './uploader.js'
import { mediaInfo, type FileToSend } from './uri.js'

const ORIGIN = 'https://chat.example'
const LIMIT = 3 * SEGMENT_BYTES
const WEBM = '\x1a\x45\xdf\xa3'
const fileOf = (head: string, size: number, type = '') =>
  new File([Buffer.alloc(size, head, 'latin1')], 'a', { type })
const bytesOf = async (blob: Blob) => Buffer.from(await blob.arrayBuffer())

/** The upload, download and link routes. `onRequest` may throw, as a failing network does. */
class FakeCluster {
  readonly assets: Buffer[] = []
  readonly calls: string[] = []
  onRequest: (call: string) => unknown = () => {}

  readonly fetch = async (
    url: string,
    { method = 'GET', headers, body }: RequestInit,
  ): Promise<Response> => {
    const call = `${method} ${url}`
    this.calls.push(call)
    await this.onRequest(call)
    const index = method === 'POST' ? this.assets.length : Number(url.slice(-32))
    if (method === 'OPTIONS')
      return new Response(null, { status: 204, headers: { 'tus-max-size': String(LIMIT) } })
    if (url.endsWith('/link')) return Response.json({ url: '/v1/asset-links/token' })
    if (body)
      this.assets[index] = Buffer.concat([
        this.assets[index] ?? Buffer.alloc(0),
        await bytesOf(body as Blob),
      ])
    if (method !== 'GET')
      return new Response(null, {
        status: 204,
        headers: { location: `/v1/uploads/1-${String(index).padStart(32, '0')}` },
      })
    const asset = this.assets[index]!
    if (asset.length === 0) return Response.json({ code: 'range_not_satisfiable' }, { status: 416 })
    const [from, last] = new Headers(headers).get('range')!.match(/\d+/g)!.map(Number)
    return new Response(new Uint8Array(asset.subarray(from, last! + 1)), {
      status: 206,
      headers: { 'content-range': `bytes ${from}-${last}/${asset.length}` },
    })
  }
}

async function device() {
  const store = new Store(memoryStorage())
  await store.account.signIn({
    user: 'alice',
    device: '1',
    access: 'a',
    refresh: 'r',
    renewAt: Infinity,
  })
  const rest = new RestClient(ORIGIN, store.account, {
    network: createNetwork(),
    exclusively: (body) => body(),
    onSessionChanged() {},
  })
  const events: LiveEvent[] = []
  const uploader = new Uploader(store, rest, (event) => events.push(event))
  const queued = async () => (await store.outbox.all()).messages[0]!
  async function upload(files: (File | FileToSend)[], isEncrypted = false) {
    const peer = { kind: 'direct', name: 'bob' } as const
    await store.outbox.enqueue({
      id: 'm',
      conversation: '0'.repeat(32),
      peer,
      text: '',
      replyTo: 0,
      files: files.map(toOutgoingFile),
      at: 1,
    })
    const problem = await uploader.upload(await queued(), () => isEncrypted)
    return { problem, uris: (await queued()).files.map(({ uri }) => uri!) }
  }
  return { rest, events, uploader, upload, files: new Files(rest, store) }
}

async function setUp() {
  const cluster = new FakeCluster()
  vi.stubGlobal('fetch', cluster.fetch)
  return { cluster, sender: await device(), reader: await device() }
}

afterEach(() => {
  vi.unstubAllGlobals()
})

test.each([false, true])(
  'files from empty to the size limit arrive unchanged (encrypted: %s)',
  async (encrypted) => {
    const { cluster, sender, reader } = await setUp()
    const sent = [
      0,
      5,
      SEGMENT_BYTES - 16,
      SEGMENT_BYTES,
      (await sender.files.sizeLimit({ encrypted }))!,
    ].map((size) => fileOf('content', size))
    const { uris } = await sender.upload(sent, encrypted)
    for (const [at, uri] of uris.entries())
      expect(
        (await bytesOf(await reader.files.download(uri))).equals(await bytesOf(sent[at]!)),
      ).toBe(true)
    expect(cluster.assets.at(-1)!.length).toBe(LIMIT)
    expect(cluster.assets.at(-1)!.includes('content')).toBe(!encrypted)
  },
)

test('a file above the limit is refused before any file is uploaded', async () => {
  const { cluster, sender } = await setUp()
  const { problem } = await sender.upload([fileOf('a', 1), fileOf('a', LIMIT)], true)
  expect(problem).toMatchObject({
    code: 'too_large',
    retryable: false,
    field: 'files',
    expected: LIMIT - 48,
  })
  expect(cluster.assets).toEqual([])
})

test('progress is reported for each file, and in total by bytes', async () => {
  const { sender } = await setUp()
  await sender.upload([fileOf('a', SEGMENT_BYTES / 2), fileOf('b', 2 * SEGMENT_BYTES)])
  expect(
    sender.events.flatMap((event) => (event.kind === 'progress' ? event.progress : [])),
  ).toEqual([
    { messageId: 'm', fileIndex: 0, fileFraction: 1, fraction: 0.2 },
    { messageId: 'm', fileIndex: 1, fileFraction: 0.5, fraction: 0.6 },
    { messageId: 'm', fileIndex: 1, fileFraction: 1, fraction: 1 },
  ])
})

test('discarding a message ends its upload and deletes the part that arrived', async () => {
  const { cluster, sender } = await setUp()
  cluster.onRequest = (call) => {
    if (call.startsWith('PATCH')) sender.uploader.cancelDiscarded([])
  }
  await sender.upload([fileOf('a', LIMIT), fileOf('b', 1)])
  await vi.waitFor(() =>
    expect(cluster.calls.map((call) => call.split(' ')[0])).toEqual([
      'OPTIONS',
      'POST',
      'PATCH',
      'DELETE',
    ]),
  )
})

test('a description travels in the URI, and invalid numbers are dropped', async () => {
  const { sender } = await setUp()
  const { uris } = await sender.upload(
    [{ file: fileOf('a', 1), width: 900, height: 1600, durationMs: Infinity, voice: true }],
    true,
  )
  expect(mediaInfo(uris[0]!)).toEqual({ width: 900, height: 1600, voice: true })
  expect(mediaInfo('/asset/1#width=-1&height=1e99&durationMs=NaN&voice=0')).toEqual({})
})

test('a download continues at another node from where it stopped', async () => {
  const { cluster, sender, reader } = await setUp()
  const { uris } = await sender.upload([fileOf('a', LIMIT)])
  cluster.calls.length = 0
  cluster.onRequest = (call) => {
    if (cluster.calls.length === 1 || !call.includes(ORIGIN)) return
    reader.rest.transport.baseUrl = 'https://two.example'
    throw new TypeError('connection refused')
  }
  const fractions: number[] = []
  expect(
    (await reader.files.download(uris[0]!, { onProgress: (fraction) => fractions.push(fraction) }))
      .size,
  ).toBe(LIMIT)
  expect(cluster.calls.map((call) => new URL(call.slice(4)).host)).toEqual([
    'chat.example',
    'chat.example',
    'two.example',
    'two.example',
  ])
  expect(fractions).toEqual([0, 1 / 3, 2 / 3, 1])
})

test('a download ends early when it is cancelled or the file is larger than allowed', async () => {
  const { cluster, sender, reader } = await setUp()
  const { uris } = await sender.upload([fileOf('a', LIMIT)])
  cluster.calls.length = 0
  await expect(reader.files.download(uris[0]!, { maxBytes: 100 })).rejects.toMatchObject({
    code: 'too_large',
  })
  const controller = new AbortController()
  const onProgress = (fraction: number) => {
    if (fraction > 0) controller.abort()
  }
  await expect(
    reader.files.download(uris[0]!, { signal: controller.signal, onProgress }),
  ).rejects.toMatchObject({ name: 'AbortError' })
  expect(cluster.calls).toHaveLength(2)
})

test('a URI without its key does not put ciphertext in the place of the cached file', async () => {
  const { sender, reader } = await setUp()
  const { uris } = await sender.upload([fileOf('plan', 4)], true)
  await reader.files.download(uris[0]!.split('#')[0]!)
  expect(await (await reader.files.download(uris[0]!)).text()).toBe('plan')
})

test('the type of a download comes from its content, also for the sender', async () => {
  const { sender, reader } = await setUp()
  const { uris } = await sender.upload([
    fileOf('<svg onload=alert(1)>', 30, 'image/svg+xml'),
    fileOf('GIF89a<script>', 30, 'text/html'),
  ])
  for (const { files } of [sender, reader]) {
    expect(await Promise.all(uris.map(async (uri) => (await files.download(uri)).type))).toEqual([
      'application/octet-stream',
      'image/gif',
    ])
  }
  // A playlist must not be recognised as media in any encoding, because a player would fetch the
  // addresses in it.
  for (const head of ['#EXTM3U\n', '#EXTftyp', '\xff\xfe#\0E\0', '<?xml'])
    expect(await sniffType(fileOf(head, 16))).toBe('application/octet-stream')
})

test('plaintext media get a link, encrypted media a blob, and a playlist nothing', async () => {
  const { sender, reader } = await setUp()
  const plain = await sender.upload([fileOf(WEBM, 100), fileOf('#EXTM3U\n', 100, 'video/mp4')])
  expect((await reader.files.mediaUrl(plain.uris[0]!)).url).toBe(`${ORIGIN}/v1/asset-links/token`)
  await expect(reader.files.mediaUrl(plain.uris[1]!)).rejects.toMatchObject({
    code: 'unsupported_file',
  })
  await expect(reader.files.mediaUrl('https://evil.example/a.webm')).rejects.toMatchObject({
    code: 'invalid_request',
  })
  const { url, release } = await reader.files.mediaUrl(
    (await (await device()).upload([fileOf(WEBM, 100)], true)).uris[0]!,
  )
  expect(url).toMatch(/^blob:/)
  release()
})
