// Downloads files in ranges, and uploads them in chunks (tus 1.0).

import { boundCount } from '../bounds.js'
import { invalidResponse, SynodError } from '../errors.js'
import { REQUEST_TIMEOUT_MS, unreachable } from '../http.js'
import type { ByteSource } from '../keys/file.js'
import type { Requests } from './requests.js'
import { authorized } from './sessions.js'
import { route } from './transport.js'

/** Upload chunk size. If a chunk times out, the node keeps the bytes it received. */
const CHUNK_BYTES = 1 << 20
const CHUNK_TIMEOUT_MS = 60_000
/**
 * The slowest transfer rate to allow for, 32 kbit/s. A transfer that cannot be resumed gets enough
 * time to finish at this rate.
 */
const BYTES_PER_MS_MIN = 4
/**
 * The slowest replication rate to allow for, 2 MB/s. The request that completes an upload needs
 * extra time, because the node copies the whole file to other nodes before it answers.
 */
const REPLICATED_BYTES_PER_MS_MIN = 2_000
/**
 * How many times the client tries to ask for the offset of an interrupted upload. Only one node has
 * the bytes of a partial upload, so the attempts go on long enough for that node to restart.
 */
const OFFSET_ATTEMPTS_MAX = 5
const OFFSET_RETRY_DELAY_MS = 3_000
/** How long the cluster's upload size limit is cached before it is fetched again. */
const UPLOAD_LIMIT_TTL_MS = 10_000
const TUS_HEADERS = { 'tus-resumable': '1.0.0' }

/** Upload callbacks. `resumeFrom` is the path that an earlier attempt passed to `onCreated`. */
export interface UploadOptions {
  resumeFrom: string | undefined
  /** Receives the path at which the upload can be resumed. */
  onCreated(at: string): Promise<void>
  /** Receives the fraction uploaded, from 0 to 1. */
  onProgress(part: number): void
  signal?: AbortSignal
}

export class FileApi {
  #uploadLimit: { bytes: number; at: number } | undefined

  constructor(private readonly requests: Requests) {}

  async downloadAvatar(owner: { user: string } | { group: string }): Promise<Blob> {
    const request =
      'user' in owner
        ? route('get', '/v1/users/{user}/avatar', { path: owner })
        : route('get', '/v1/groups/{group}/avatar', { path: owner })
    return (await this.requests.send(request)).blob()
  }

  /** Sets the avatar of a group, or without `owner` that of this user. `null` removes it. */
  async setAvatar(image: Blob | null, owner?: { group: string }): Promise<void> {
    const upload = image && { bytes: image, timeoutMs: CHUNK_TIMEOUT_MS }
    const { requests } = this
    if (owner && upload)
      await requests.send(route('put', '/v1/groups/{group}/avatar', { path: owner, ...upload }))
    else if (owner) await requests.call('delete', '/v1/groups/{group}/avatar', { path: owner })
    else if (upload) await requests.send(route('put', '/v1/users/me/avatar', upload))
    else await requests.call('delete', '/v1/users/me/avatar')
  }

  /**
   * Returns an asset's bytes from offset `from` up to `to` or the end of the asset. Also returns
   * the asset's total size.
   */
  async downloadRange(
    asset: string,
    from: number,
    to: number,
    signal?: AbortSignal,
  ): Promise<{ bytes: Blob; size: number }> {
    const request = route('get', '/v1.0/asset/{id}', {
      path: { id: asset },
      headers: { range: `bytes=${from}-${to - 1}` },
      signal,
      cache: 'no-store',
      timeoutMs: CHUNK_TIMEOUT_MS,
    })
    const response = await this.requests.send(request).catch((error: unknown) => {
      // If even a range that starts at 0 cannot be satisfied, the file is empty.
      if (from === 0 && error instanceof SynodError && error.code === 'range_not_satisfiable')
        return new Response()
      throw error
    })
    const bytes = await response.blob()
    if (response.status !== 206) return { bytes: bytes.slice(from, to), size: bytes.size }
    const size = Number(response.headers.get('content-range')?.split('/')[1])
    if (bytes.size !== Math.min(to, size) - from)
      throw unreachable(new Error('the response does not have the requested range'))
    return { bytes, size }
  }

  /**
   * Returns the cluster's size limit for an asset, in bytes. While the cluster is unreachable,
   * returns the last known limit.
   */
  async uploadLimit(): Promise<number | undefined> {
    if (Date.now() - (this.#uploadLimit?.at ?? 0) > UPLOAD_LIMIT_TTL_MS) {
      const response = await this.requests.transport
        .send(route('options', '/v1/uploads'))
        .catch(() => undefined)
      const bytes = Number(response?.headers.get('tus-max-size'))
      if (bytes > 0) this.#uploadLimit = { bytes, at: Date.now() }
    }
    return this.#uploadLimit?.bytes
  }

  /** Uploads a file in chunks (tus 1.0), resuming an earlier attempt. Returns the asset's URI. */
  async upload(
    blob: ByteSource,
    { name, type }: { name: string; type: string },
    options: UploadOptions,
  ): Promise<string> {
    const { resumeFrom, onCreated, onProgress, signal } = options
    let at = resumeFrom ?? ''
    let received = resumeFrom ? await this.#uploadOffset(resumeFrom, blob.size, signal) : undefined
    if (received === undefined) {
      const filename = btoa(String.fromCharCode(...new TextEncoder().encode(name)))
      const headers = {
        'upload-length': String(blob.size),
        'upload-metadata': `filetype ${btoa(type || 'application/octet-stream')},filename ${filename}`,
      }
      const chunk = await readChunk(blob, 0, headers)
      // Give this request enough time to finish on a slow network. It cannot be resumed, because
      // the client only learns the upload's URL from its response.
      chunk.timeoutMs += Math.ceil(chunk.bytes.size / BYTES_PER_MS_MIN)
      const response = await this.requests.send(route('post', '/v1/uploads', { ...chunk, signal }))
      at = new URL(response.headers.get('location') ?? '', this.requests.transport.baseUrl).pathname
      await onCreated(at)
      received = CHUNK_BYTES
    }
    while (received < blob.size) {
      onProgress(received / blob.size)
      const chunk = await readChunk(blob, received, { 'upload-offset': String(received) })
      await this.requests.send(
        route('patch', '/v1/uploads/{upload}', { ...chunk, path: uploadPath(at), signal }),
      )
      received += CHUNK_BYTES
    }
    return assetUri(at)
  }

  /** Deletes a partial upload. */
  async cancelUpload(at: string): Promise<void> {
    await this.requests.call('delete', '/v1/uploads/{upload}', {
      path: uploadPath(at),
      headers: TUS_HEADERS,
    })
  }

  /**
   * Returns the bytes received so far; undefined if the upload is gone or its node stays
   * unreachable.
   */
  async #uploadOffset(at: string, size: number, signal?: AbortSignal): Promise<number | undefined> {
    // If the node already has all bytes, this request makes it complete the upload. So the timeout
    // includes the time for copying the file to other nodes.
    const timeoutMs = REQUEST_TIMEOUT_MS + size / REPLICATED_BYTES_PER_MS_MIN
    const request = route('head', '/v1/uploads/{upload}', {
      path: uploadPath(at),
      headers: TUS_HEADERS,
      timeoutMs,
      signal,
    })
    const { sessions, transport } = this.requests
    for (let attempt = 0; attempt < OFFSET_ATTEMPTS_MAX; attempt += 1) {
      const response = await transport.fetch(authorized(request, await sessions.require()))
      if (response.ok) return boundCount(Number(response.headers.get('upload-offset')))
      if (response.status < 500) return undefined
      await new Promise((resolve) => setTimeout(resolve, OFFSET_RETRY_DELAY_MS))
    }
    return undefined
  }
}

/** Returns the body, the headers and the timeout of the request for the chunk at offset `from`. */
async function readChunk(blob: ByteSource, from: number, headers: Record<string, string>) {
  const bytes = await blob.slice(from, from + CHUNK_BYTES)
  const isLast = from + bytes.size === blob.size
  return {
    bytes,
    headers: { ...TUS_HEADERS, ...headers, 'content-type': 'application/offset+octet-stream' },
    timeoutMs: CHUNK_TIMEOUT_MS + (isLast ? blob.size / REPLICATED_BYTES_PER_MS_MIN : 0),
  }
}

/** Returns the path parameter of the upload whose URL has the path `at`. */
function uploadPath(at: string): { upload: string } {
  return { upload: at.slice(at.lastIndexOf('/') + 1) }
}

/**
 * Returns the URI of an upload's asset, after validating what the node supplied. The URI becomes
 * part of the message, so a node must not be able to put arbitrary text into it.
 */
function assetUri(upload: string): string {
  const id = upload.slice(upload.lastIndexOf('-') + 1)
  if (!/^[0-9a-f]{32}$/.test(id))
    throw invalidResponse(new RangeError('an asset id must have 16 bytes'))
  return `/v1.0/asset/${id}`
}
