// The bodies of the backend client's requests. Bytes and text are sent unchanged, and anything else as JSON.

import { invalid } from '../errors.js'
import { isWellFormed, toJson, typeName } from '../json.js'

/**
 * A body that is sent unchanged. A string is encoded as UTF-8. A stream is first read into memory,
 * so that a retry can send it again.
 */
export type RawBody =
  | string
  | ArrayBuffer
  | ArrayBufferView
  | Blob
  | ReadableStream<Uint8Array>
  | AsyncIterable<Uint8Array>

export const BYTES_TYPE = 'application/octet-stream'

/** Returns a view of the value's bytes; undefined if it is not a buffer or a view of one. */
export function asBytes(value: unknown): Uint8Array | undefined {
  if (ArrayBuffer.isView(value))
    return new Uint8Array(value.buffer, value.byteOffset, value.byteLength)
  return typeName(value).endsWith('ArrayBuffer') ? new Uint8Array(value as ArrayBuffer) : undefined
}

/** Copies `bytes` into a blob, so that the caller may reuse its buffer. */
const blobOf = (bytes: Uint8Array) => new Blob([bytes.slice()])

/** Returns the content of a `RawBody`; undefined for any other value. */
export async function toBlob(body: unknown): Promise<Blob | undefined> {
  if (typeof body === 'string') {
    if (!isWellFormed(body))
      throw invalid('body', 'has a lone surrogate, which UTF-8 cannot encode')
    return new Blob([body], { type: 'text/plain;charset=utf-8' })
  }
  if (typeof body !== 'object' || body === null) return undefined
  if (['Blob', 'File'].includes(typeName(body))) return body as Blob
  const bytes = asBytes(body)
  if (bytes) return blobOf(bytes)
  if (!(Symbol.asyncIterator in body)) return undefined
  const parts: Blob[] = []
  for await (const chunk of body as AsyncIterable<unknown>) {
    const part = asBytes(chunk)
    if (!part)
      throw invalid('body', 'is a stream that must yield bytes. Open it without an encoding')
    parts.push(blobOf(part))
  }
  return new Blob(parts)
}

/** Returns a request's encoded body and its media type, or undefined if the request has no body. */
export async function encodeBody(
  body: unknown,
): Promise<{ content: Blob | string; type: string } | undefined> {
  if (body === undefined) return undefined
  const blob = await toBlob(body)
  return blob
    ? { content: blob, type: blob.type || BYTES_TYPE }
    : { content: toJson('body', body), type: 'application/json' }
}
