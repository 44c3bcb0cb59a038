// The console's client for the public API, typed by the OpenAPI document. A read fails over to the
// other nodes. A write is sent once, because it may have taken effect even if no answer arrives.

import type { paths, Result, RouteArguments } from '@synod/sdk/server'
import { t } from './text'

export type { Schemas } from '@synod/sdk/server'

type Method = 'get' | 'put' | 'post' | 'patch' | 'delete'

/** What remains of a route's arguments once the compiler has checked them. */
interface Options {
  path?: Record<string, unknown>
  query?: Record<string, unknown>
  body?: unknown
}

/**
 * The timeout for a read. It allows for a node without a quorum, which takes up to about five
 * seconds to refuse a request.
 */
const READ_TIMEOUT_MS = 8_000
/**
 * The timeout for a write. It is longer than that for a read, because a write may take several Raft
 * proposals and cannot be retried on another node.
 */
const WRITE_TIMEOUT_MS = 30_000
/** The most other nodes that one read fails over to. */
const FALLBACKS_MAX = 3

/** A failed request. `status` is 0 if no node answered. The message is for the operator. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message)
  }
}

export const errorText = (error: unknown) =>
  error instanceof Error ? error.message : String(error)

/** Runs an action. Returns why it failed, or an empty string. */
export const attempt = (action: () => Promise<unknown>) => action().then(() => '', errorText)

export class Api {
  #nodes: string[] = []
  /**
   * Counts the requests that no node answered. The next read uses the count to pick different nodes
   * to try.
   */
  #failures = 0
  /** The origin that answered last. */
  #current = location.origin
  readonly #token: string
  readonly #onRejected: () => void

  /** `onRejected` is called when a node does not know the token. */
  constructor(token: string, onRejected: () => void = () => {}) {
    this.#token = token
    this.#onRejected = onRejected
  }

  /**
   * Sets the `host:port` addresses of the nodes to fail over to. The browser can only reach those
   * nodes whose certificate it trusts.
   */
  setNodes(addresses: string[]): void {
    this.#nodes = addresses
      .filter((address) => /^[\w.:[\]-]+$/.test(address))
      .map((address) => `https://${address}`)
  }

  /** Sends a request and returns its JSON response. Rejects with an `ApiError`. */
  async call<Path extends keyof paths, M extends Method, const Given = object>(
    method: M,
    path: Path,
    ...[given]: RouteArguments<Path, M, Given>
  ): Promise<Result<Path, M>> {
    const options = (given ?? {}) as Options
    const target = buildTarget(path, options)
    for (const origin of method === 'get' ? this.#readOrigins() : [this.#current]) {
      const answer = await this.#send(method, origin + target, options.body)
      if (!answer) continue
      this.#current = origin
      if (answer.status < 300) return answer.json
      if (answer.status === 401) this.#onRejected()
      throw new ApiError(answer.status, answer.json.detail || answer.json.title)
    }
    this.#failures += 1
    throw new ApiError(0, t(method === 'get' ? 'error.unreachable' : 'error.unknownOutcome'))
  }

  /**
   * Downloads a file from the node that answered last. The file may be large, so there is no
   * timeout. Rejects with an `ApiError`.
   */
  async download<Path extends keyof paths, const Given = object>(
    path: Path,
    ...[options]: RouteArguments<Path, 'get', Given>
  ): Promise<Blob> {
    const url = this.#current + buildTarget(path, (options ?? {}) as Options)
    const unreachable = () => {
      throw new ApiError(0, t('error.unreachable'))
    }
    const response = await fetch(url, {
      cache: 'no-store',
      headers: { authorization: `Bearer ${this.#token}` },
    }).catch(unreachable)
    if (response.ok) return response.blob().catch(unreachable)
    if (response.status === 401) this.#onRejected()
    const { detail, title } = await response.json().catch(unreachable)
    throw new ApiError(response.status, detail || title)
  }

  #readOrigins(): Set<string> {
    const first = this.#failures % Math.max(1, this.#nodes.length)
    const fallbacks = [...this.#nodes.slice(first), ...this.#nodes.slice(0, first)].slice(
      0,
      FALLBACKS_MAX,
    )
    return new Set([this.#current, location.origin, ...fallbacks])
  }

  /**
   * Sends one request and returns the node's response. Returns undefined if there is no response,
   * or if the response comes from a proxy instead of a node.
   */
  async #send(method: Method, url: string, body: unknown) {
    try {
      const response = await fetch(url, {
        method: method.toUpperCase(),
        body: JSON.stringify(body),
        cache: 'no-store',
        signal: AbortSignal.timeout(method === 'get' ? READ_TIMEOUT_MS : WRITE_TIMEOUT_MS),
        headers: {
          authorization: `Bearer ${this.#token}`,
          ...(body !== undefined && { 'content-type': 'application/json' }),
        },
      })
      if (!response.ok && response.headers.get('content-type') !== 'application/problem+json')
        return undefined
      const text = await response.text()
      return { status: response.status, json: text ? JSON.parse(text) : undefined }
    } catch {
      return undefined
    }
  }
}

/** Fills the placeholders of a path, and appends the query parameters that have a value. */
function buildTarget(template: string, { path = {}, query = {} }: Options): string {
  const filled = template.replace(/{(\w+)}/g, (_, name: string) => {
    const value = String(path[name])
    // Reject `.` and `..`. The browser would treat them as relative path segments, and so call a
    // different route.
    if (value === '.' || value === '..') throw new ApiError(400, t('error.dots'))
    return encodeURIComponent(value)
  })
  const parameters = Object.entries(query).filter(
    ([, value]) => value !== undefined && value !== '',
  )
  return parameters.length === 0
    ? filled
    : `${filled}?${new URLSearchParams(parameters.map(([name, value]) => [name, String(value)]))}`
}
