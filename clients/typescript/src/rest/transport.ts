// Sends the chat client's HTTP requests to one node. It knows nothing of sessions.

import { CLOSED, SynodError } from '../errors.js'
import { fetchResponse, readError, requestTarget, type JsonResponse } from '../http.js'
import { toJson } from '../json.js'
import type { Network } from '../network.js'
import type { Method, PathWith, Result, RouteArguments } from '../routes.js'

/**
 * The size limit of a response. A node puts at most 512 KiB of content into a page, but JSON
 * escaping can make that six times as long.
 */
const RESPONSE_BYTES_MAX = 16 << 20

/** The names that the SDK's methods, and therefore its errors, give to the placeholders of paths. */
const ARGUMENT_NAMES = { user: 'userId', group: 'groupId', device: 'deviceId' }

export interface SendOptions extends Pick<RequestInit, 'signal' | 'cache'> {
  headers?: Record<string, string>
  /** Defaults to the transport's. */
  baseUrl?: string
  /** The request times out if the response makes no progress for this long. */
  timeoutMs?: number
}

/** A request to a route whose successful response has a `Body`. */
export interface RouteRequest<Body> extends SendOptions {
  method: string
  target: string
  body?: BodyInit | undefined
  /** Never set. It only carries the type. */
  response?: Body
}

/** Builds a request, which the compiler checks against the route's description. */
export function route<M extends Method, Path extends PathWith<M>, const Given = object>(
  method: M,
  template: Path,
  ...[options]: RouteArguments<Path, M, Given, SendOptions>
): RouteRequest<Result<Path, M>> {
  const { path, query, body, bytes, ...init } = (options ?? {}) as SendOptions & {
    path?: object
    query?: object
    body?: object
    bytes?: BodyInit
  }
  return {
    ...init,
    method: method.toUpperCase(),
    target: requestTarget(template, { path, query }, ARGUMENT_NAMES),
    headers: { ...init.headers, ...(body && { 'content-type': 'application/json' }) },
    body: body ? toJson('body', body) : bytes,
  }
}

export class Transport {
  /** Where requests go: the connected node's origin, while there is one. */
  baseUrl: string
  readonly #closed = new AbortController()
  /** Aborts when the client closes. */
  readonly closed = this.#closed.signal

  constructor(
    readonly origin: string,
    private readonly network: Pick<Network, 'fetch'>,
  ) {
    this.baseUrl = origin
  }

  close(): void {
    this.#closed.abort()
  }

  /** Returns a successful response, and throws any other as a `SynodError`. */
  async send<Body>(request: RouteRequest<Body>): Promise<JsonResponse<Body>> {
    const response = await this.fetch(request)
    if (!response.ok) throw await readError(response)
    return response
  }

  /** Returns the response whatever its status. */
  async fetch(request: RouteRequest<unknown>): Promise<Response> {
    const { baseUrl = this.baseUrl, target, timeoutMs, ...init } = request
    if (this.closed.aborted) throw new SynodError(CLOSED)
    return fetchResponse(this.network, baseUrl + target, init, {
      timeoutMs,
      bytesMax: RESPONSE_BYTES_MAX,
    })
  }
}
