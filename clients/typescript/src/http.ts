// HTTP requests with a timeout, and their errors. Shared by the chat client and the backend client.

import { boundCount, boundName, boundText, TIMER_MS_MAX } from './bounds.js'
import { invalid, invalidResponse, localProblem, SynodError } from './errors.js'
import type { Network } from './network.js'
import type { Schemas } from './routes.js'
import { throwIfAborted } from './runtime.js'

export const REQUEST_TIMEOUT_MS = 10_000
/**
 * The deepest nesting allowed in a response. Custom data can have 48 levels, and starts a few
 * levels below the top of the response.
 */
const JSON_DEPTH_MAX = 64
/**
 * The most JSON values allowed in a response. This limits memory use: a value that is two bytes of
 * text takes a hundred bytes once it is parsed. Even a page that is full of custom data stays below
 * it.
 */
const JSON_VALUES_MAX = 1_000_000
/** The fields of responses that hold a name which a user chose. */
const NAME_FIELDS = new Set(['name', 'displayName', 'deviceName'])

/** Returns the origin of a node's URL. */
export function parseOrigin(url: string): string {
  if (!/^https?:\/\/[^/\s]/.test(url))
    throw invalid('url', 'must be the address of a node, such as https://chat.example.com')
  return new URL(url).origin
}

/**
 * Encodes an id as one segment of a URL path. Throws for the ids `.` and `..`, which a URL cannot
 * express as a segment.
 */
export function pathSegment(field: string, id: unknown): string {
  if (typeof id !== 'string' || /^\.{0,2}$/.test(id)) throw invalid(field, 'must be an id')
  return encodeURIComponent(id)
}

/**
 * Returns the path and the query of a request to a route such as `/v1/groups/{group}`. It omits the
 * query parameters without a value, and repeats one whose value is an array.
 *
 * If a placeholder's value is not an id, the error names the placeholder, or its entry in `fields`.
 */
export function requestTarget(
  template: string,
  { path, query }: { path?: object | undefined; query?: object | undefined },
  fields: Record<string, string> = {},
): string {
  const filled = template.replace(/\{(\w+)\}/g, (_, name: string) =>
    pathSegment(fields[name] ?? name, (path as Record<string, unknown> | undefined)?.[name]),
  )
  const parameters = Object.entries(query ?? {}).flatMap(([name, value]) =>
    [value ?? []].flat().map((item) => [name, String(item)]),
  )
  return parameters.length > 0 ? `${filled}?${new URLSearchParams(parameters)}` : filled
}

/** The most users that one request adds to a channel. */
const MEMBER_BATCH_MAX = 1_000

/** Splits a list of users into one or more batches, each small enough for one request. */
export function memberBatches(members: string[]): string[][] {
  const count = Math.max(1, Math.ceil(members.length / MEMBER_BATCH_MAX))
  return Array.from({ length: count }, (_, at) =>
    members.slice(at * MEMBER_BATCH_MAX, (at + 1) * MEMBER_BATCH_MAX),
  )
}

export interface FetchOptions {
  /** The request times out if the response makes no progress for this long. */
  timeoutMs?: number
  /** Return after the headers, instead of reading the whole body first. */
  isStream?: boolean
  /** The request fails if the response body is longer than this. */
  bytesMax?: number
}

/** Returns the response whatever its status. */
export async function fetchResponse(
  network: Pick<Network, 'fetch'>,
  url: string,
  init: RequestInit,
  options: FetchOptions = {},
): Promise<Response> {
  const { timeoutMs = REQUEST_TIMEOUT_MS, isStream, bytesMax = Infinity } = options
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
    let bytes = 0
    for (let part; !(part = await unlessStalled(reader.read())).done;) {
      bytes += part.value.length
      if (bytes > bytesMax) throw new RangeError(`the response has more than ${bytesMax} bytes`)
      parts.push(part.value)
    }
    return new Response(parts.length > 0 ? new Blob(parts) : null, {
      status: response.status,
      headers: [...response.headers],
    })
  } catch (cause) {
    abort()
    throw unreachable(cause)
  } finally {
    init.signal?.removeEventListener('abort', abort)
  }
}

/**
 * The codes of Node.js errors that occur before the request is sent. Such a request had no effect.
 */
const CONNECT_ERROR_CODES = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'UND_ERR_CONNECT_TIMEOUT']

export function unreachable(cause: unknown): SynodError {
  // Node.js gives the reason, such as an untrusted certificate, as the cause of its error.
  const { message, code = '' } =
    (cause as { cause?: { message?: string; code?: string } } | undefined)?.cause ?? {}
  const detail = `The server cannot be reached${message ? `: ${message}` : ''}.`
  return new SynodError(
    localProblem('unavailable', detail, {
      retryable: true,
      unknown: !CONNECT_ERROR_CODES.includes(code),
    }),
    { cause },
  )
}

/** A response whose body is described as `Body`. */
export interface JsonResponse<Body> extends Response {
  json(): Promise<Body>
}

/**
 * Reads a JSON body, limits the length of the names in it, and passes it to `convert`.
 *
 * If the body is malformed or too complex, or if `convert` throws, this rejects as if the response
 * had been lost: the outcome of the request is unknown.
 */
export function readJson<Body>(response: JsonResponse<Body>): Promise<Body>
export function readJson<Body, Result>(
  response: JsonResponse<Body>,
  convert: (body: Body) => Result,
): Promise<Result>
export async function readJson(response: Response, convert = (body: unknown) => body) {
  try {
    const text = await response.text()
    checkComplexity(text)
    const body: unknown = JSON.parse(text)
    boundNames(body)
    return convert(body)
  } catch (cause) {
    throw invalidResponse(cause)
  }
}

function checkComplexity(json: string): void {
  let depth = 0
  let values = 0
  let isInString = false
  for (let at = 0; at < json.length; at += 1) {
    const char = json[at]
    if (char === '\\') at += 1
    else if (char === '"') isInString = !isInString
    else if (isInString) continue
    else if (char === '[' || char === '{') depth += 1
    else if (char === ']' || char === '}') depth -= 1
    if (char === ',' || char === '[' || char === '{') values += 1
    if (depth > JSON_DEPTH_MAX || values > JSON_VALUES_MAX)
      throw new RangeError('the JSON is too complex')
  }
}

/**
 * Limits the length of every user-chosen name in `value`, in place. The application's custom data
 * is left unchanged.
 */
function boundNames(value: unknown): void {
  if (typeof value !== 'object' || value === null) return
  if (Array.isArray(value)) return value.forEach(boundNames)
  for (const [key, child] of Object.entries(value)) {
    if (NAME_FIELDS.has(key) && child !== null) Object.assign(value, { [key]: boundName(child) })
    else if (key !== 'custom') boundNames(child)
  }
}

/**
 * Converts an error response to an error. The body is normally a problem document. If it is not,
 * for example because a proxy sent it, the error is retryable if the status is 5xx.
 */
export async function readError(response: Response): Promise<SynodError> {
  const { status } = response
  const requestId = response.headers.get('x-request-id') ?? undefined
  const found = await readJson<Schemas['Problem']>(response).catch(() => undefined)
  if (typeof found?.code !== 'string') {
    return new SynodError(
      localProblem('unavailable', `The server answered ${status}.`, {
        retryable: status >= 500,
        unknown: true,
        status,
        requestId,
      }),
    )
  }
  const { code, field, line } = found
  const detail = boundText(found.detail)
  const retryAfter = boundCount(found.retry_after_ms, TIMER_MS_MAX)
  // `offset_mismatch` is retryable, because a retry first queries the upload's current offset.
  const retryable = found.retryable || code === 'offset_mismatch'
  return new SynodError({
    code,
    detail,
    retryable,
    retryAfter,
    unknown: code === 'unknown_outcome',
    expected: found.expected ?? 0,
    status,
    field,
    line,
    requestId,
  })
}
