// HTTP requests with a timeout, and their errors. Shared by the chat client and the backend client.

import { invalid, localProblem, SynodError, type Problem } from './errors.js'
import type { Network } from './network.js'
import { throwIfAborted } from './runtime.js'

export const REQUEST_TIMEOUT_MS = 10_000

/** Returns the origin of a node's URL. */
export function parseOrigin(url: string): string {
  if (!/^https?:\/\/[^/\s]/.test(url)) throw invalid('url', 'must be the address of a node, such as https://chat.example.com')
  return new URL(url).origin
}

/** Encodes an id as one segment of a path. A URL cannot express `.` and `..`. */
export function pathSegment(field: string, id: unknown): string {
  if (typeof id !== 'string' || /^\.{0,2}$/.test(id)) throw invalid(field, 'must be an id')
  return encodeURIComponent(id)
}

/** The most users that one request adds to a channel. */
const MEMBER_BATCH_MAX = 1_000

/** Splits a list of users into the lists of one or more requests. */
export function memberBatches(members: string[]): string[][] {
  const count = Math.max(1, Math.ceil(members.length / MEMBER_BATCH_MAX))
  return Array.from({ length: count }, (_, at) => members.slice(at * MEMBER_BATCH_MAX, (at + 1) * MEMBER_BATCH_MAX))
}

export interface FetchOptions {
  /** How long the response may make no progress. */
  timeoutMs?: number
  /** Return after the headers, instead of reading the whole body first. */
  isStream?: boolean
}

/** Returns the response whatever its status. */
export async function fetchResponse(network: Pick<Network, 'fetch'>, url: string, init: RequestInit, { timeoutMs = REQUEST_TIMEOUT_MS, isStream }: FetchOptions = {}): Promise<Response> {
  const controller = new AbortController()
  const abort = () => controller.abort()
  const unlessStalled = <T>(step: Promise<T>) => {
    const timer = setTimeout(abort, timeoutMs)
    return step.finally(() => clearTimeout(timer))
  }
  throwIfAborted(init.signal)
  init.signal?.addEventListener('abort', abort)
  try {
    const response = await unlessStalled(network.fetch(url, { ...init, signal: controller.signal }))
    // React Native's `fetch` has no streams, and resolves only once it has the whole body.
    if (isStream || !response.body) return response
    const reader = response.body.getReader()
    const parts: BlobPart[] = []
    for (let part; !(part = await unlessStalled(reader.read())).done;) parts.push(part.value)
    return new Response(parts.length > 0 ? new Blob(parts) : null, { status: response.status, headers: [...response.headers] })
  } catch (cause) {
    throw unreachable(cause)
  } finally {
    init.signal?.removeEventListener('abort', abort)
  }
}

/** Failures of Node.js that precede the request, which therefore had no effect. */
const CONNECT_ERROR_CODES = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'UND_ERR_CONNECT_TIMEOUT']

export function unreachable(cause: unknown): SynodError {
  // Node.js gives the reason, such as an untrusted certificate, as the cause of its error.
  const { message, code = '' } = (cause as { cause?: { message?: string; code?: string } } | undefined)?.cause ?? {}
  const detail = `The server cannot be reached${message ? `: ${message}` : ''}.`
  return new SynodError(localProblem('unavailable', detail, { retryable: true, unknown: !CONNECT_ERROR_CODES.includes(code) }), { cause })
}

/** Reads a problem document. Any other body, such as a proxy's, is retryable if the status is 5xx. */
export async function readError(response: Response): Promise<SynodError> {
  const { status } = response
  const requestId = response.headers.get('x-request-id') ?? undefined
  const found = await response.json().catch(() => undefined) as (Pick<Problem, 'code' | 'detail' | 'retryable' | 'field'> & { retry_after_ms?: number; expected?: number; line?: number }) | undefined
  if (typeof found?.code !== 'string') {
    return new SynodError(localProblem('unavailable', `The server answered ${status}.`, { retryable: status >= 500, unknown: true, status, requestId }))
  }
  const { code, detail, field, line } = found
  // A retry queries the upload's offset first.
  const retryable = found.retryable || code === 'offset_mismatch'
  return new SynodError({ code, detail, retryable, retryAfter: found.retry_after_ms ?? 0, unknown: code === 'unknown_outcome', expected: found.expected ?? 0, status, field, line, requestId })
}
