// Reads attachments: downloads that resume and decrypt, and URLs for audio and video.

import { invalid, localProblem, SynodError } from '../errors.js'
import { decryptSegment, plaintextSize, SEGMENT_BYTES } from '../keys/file.js'
import { assetId, CACHED_FILE_BYTES_MAX } from '../records.js'
import type { RestClient } from '../rest.js'
import { throwIfAborted } from '../runtime.js'
import type { Store } from '../store.js'
import { sniffType, withSniffedType } from './content-type.js'
import { objectUrl, unsupportedFile, type FileUrl } from './inspect.js'
import { attachPlayer, type MediaUrl, type PlayerOptions } from './player.js'
import { fileKey } from './uri.js'
import { COMPLETED_BYTES_MAX, completeWebm, isLiveWebm, WEBM_HEAD_BYTES } from './webm.js'

/** The waits before each retry of a request. They add up to the time that a failover may take. */
const RETRY_DELAYS_MS = [250, 500, 1_000, 2_000, 4_000, 8_000]

export interface DownloadOptions {
  /** Cancels the call, which then rejects with the signal's reason. */
  signal?: AbortSignal | undefined
  /** Receives the fraction downloaded, from 0 to 1. */
  onProgress?: ((fraction: number) => void) | undefined
  /**
   * If the file is larger than this, the call rejects with `too_large`. Set this for automatic
   * downloads, since a sender can misstate a file's size.
   */
  maxBytes?: number | undefined
}

/** The calls for attachments, as `client.files`. A `uri` is one of a message's `uris`. */
export class Files {
  readonly #rest: RestClient
  readonly #store: Store

  /** @internal */
  constructor(rest: RestClient, store: Store) {
    this.#rest = rest
    this.#store = store
  }

  /** Returns the size in bytes of the largest file that can be sent; undefined if the cluster was never reached. */
  async sizeLimit({ encrypted = false } = {}): Promise<number | undefined> {
    const limit = await this.#rest.files.uploadLimit()
    return limit !== undefined && encrypted ? plaintextSize(limit) : limit
  }

  /** Returns the contents of a pending message's file, for a preview; undefined if they are no longer stored. */
  async pending(messageId: string, index: number): Promise<Blob | undefined> {
    const file = (await this.#store.outbox.all()).messages.find(({ id }) => id === messageId)
      ?.files[index]
    const blob = file?.uri ? await this.#store.files.get(file.uri) : file?.blob
    return blob && withSniffedType(blob)
  }

  /**
   * Returns the decrypted contents, and continues on another node if one fails. Small files are cached.
   * The blob's type is that of a recognised picture or recording, or else `application/octet-stream`.
   */
  async download(
    uri: string,
    { signal, onProgress, maxBytes = Infinity }: DownloadOptions = {},
  ): Promise<Blob> {
    const asset = requireAsset(uri)
    const key = fileKey(uri)
    const cached = await this.#store.files.get(uri)
    if (cached && cached.size <= maxBytes) return withSniffedType(cached)
    const parts: Blob[] = []
    onProgress?.(0)
    for (let from = 0, isLast = false; !isLast; from += SEGMENT_BYTES) {
      const { bytes, size } = await retrying(
        () => this.#rest.files.downloadRange(asset, from, from + SEGMENT_BYTES, signal),
        signal,
      )
      if ((key ? plaintextSize(size) : size) > maxBytes) {
        throw new SynodError(
          localProblem('too_large', `The file is larger than ${maxBytes} bytes.`, {
            expected: maxBytes,
          }),
        )
      }
      isLast = from + SEGMENT_BYTES >= size
      parts.push(key ? await decryptSegment(bytes, key, parts.length, isLast) : bytes)
      onProgress?.(isLast ? 1 : (from + SEGMENT_BYTES) / size)
    }
    const blob = await withSniffedType(new Blob(parts))
    // Ignore a failure to cache the file, so that a full disk does not fail the download.
    if (blob.size <= CACHED_FILE_BYTES_MAX)
      await this.#store.files.put(uri, blob, Date.now()).catch(() => {})
    return blob
  }

  /**
   * Returns a URL that an `<audio>` or `<video>` element can play and seek in.
   *
   * For a plaintext file, the URL is a link to the connected node, and is valid for an hour. An
   * encrypted file, or a WebM recording without an index, is downloaded first.
   *
   * Rejects with `unsupported_file` if the content is neither audio nor video.
   */
  mediaUrl(uri: string, options: DownloadOptions = {}): Promise<FileUrl> {
    return this.#open(uri, options, false)
  }

  /**
   * Browsers only: loads a file into a media element, and keeps it playable until `signal` aborts.
   * Resolves once the element knows the duration.
   *
   * If the file's link expires or the node that serves it fails, playback continues at the same
   * position with a new link.
   */
  attach(element: HTMLMediaElement, uri: string, options: PlayerOptions): Promise<void> {
    return attachPlayer(element, (mustDownload) => this.#open(uri, options, mustDownload), options)
  }

  async #open(uri: string, options: DownloadOptions, mustDownload: boolean): Promise<MediaUrl> {
    const asset = requireAsset(uri)
    if (mustDownload || fileKey(uri) || (await this.#store.files.get(uri))) {
      const blob = await this.download(uri, options)
      requirePlayable(blob.type)
      return {
        ...objectUrl(await completeWebm(blob)),
        size: blob.size,
        isOtherNode: false,
        isStale: () => false,
      }
    }
    const { bytes, size } = await retrying(
      () => this.#rest.files.downloadRange(asset, 0, WEBM_HEAD_BYTES, options.signal),
      options.signal,
    )
    requirePlayable(await sniffType(bytes))
    if (size <= COMPLETED_BYTES_MAX && isLiveWebm(new Uint8Array(await bytes.arrayBuffer())))
      return this.#open(uri, options, true)
    const { url } = await retrying(
      () => this.#rest.call('post', '/v1/assets/{id}/link', { path: { id: asset } }),
      options.signal,
    )
    const { baseUrl, origin } = this.#rest.transport
    return {
      url: baseUrl + url,
      release() {},
      size,
      isOtherNode: baseUrl !== origin,
      isStale: () => this.#rest.transport.baseUrl !== baseUrl,
    }
  }
}

/**
 * Returns the asset that `uri` names, or throws if it names none. The client must not fetch any
 * other URI, because the sender chooses the URI and the request carries this user's token.
 */
function requireAsset(uri: string): string {
  const asset = assetId(uri)
  if (!asset) throw invalid('uri', 'must be the URI of a file in this cluster')
  return asset
}

function requirePlayable(type: string): void {
  if (!/^(audio|video)\//.test(type)) throw unsupportedFile()
}

/**
 * Retries a request while it fails with an error that may be temporary. Each attempt goes to the
 * node that the client is connected to at that time.
 */
async function retrying<T>(request: () => Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  for (let attempt = 0; ; attempt += 1) {
    throwIfAborted(signal)
    try {
      return await request()
    } catch (error) {
      throwIfAborted(signal)
      const delay = RETRY_DELAYS_MS[attempt]
      if (!(error instanceof SynodError) || !error.retryable || delay === undefined) throw error
      await new Promise((resolve) => setTimeout(resolve, Math.max(delay, error.problem.retryAfter)))
    }
  }
}
