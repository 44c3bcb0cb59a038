// The console's client for the public API, typed by the OpenAPI document. A read fails over to the
// other nodes. A write is sent once, because it may have taken effect even if no answer arrives.

import type { paths, RequestOptions, Result } from '@synod/sdk/server'
import { t } from './text'

export type { Schemas } from '@synod/sdk/server'

type Method = 'get' | 'put' | 'post' | 'patch' | 'delete'

/** A node without a quorum refuses a request within about five seconds. */
const TIMEOUT_MS = 8_000
/** Most addresses that one read tries. The next read goes on from there. */
const ATTEMPTS_MAX = 3

/** A failed request. `status` is 0 if no node answered. The message is for the operator. */
export class ApiError extends Error {
  constructor(readonly status: number, message: string) { super(message) }
}

export const errorText = (error: unknown) => (error instanceof Error ? error.message : String(error))

/** Runs an action. Returns why it failed, or an empty string. */
export const attempt = (action: () => Promise<unknown>) => action().then(() => '', errorText)

export class Api {
  /** The page's own origin, then those of the nodes. */
  #origins = [location.origin]
  #current = location.origin
  readonly #token: string
  readonly #onRejected: () => void

  /** `onRejected` is called when a node does not know the token. */
  constructor(token: string, onRejected: () => void = () => {}) {
    this.#token = token
    this.#onRejected = onRejected
  }

  /** Sets the `host:port` of the nodes to fail over to. The browser uses those whose certificate it trusts. */
  setNodes(addresses: string[]): void {
    const origins = addresses.filter((address) => /^[\w.:[\]-]+$/.test(address)).map((address) => `https://${address}`)
    this.#origins = [...new Set([location.origin, ...origins])]
  }

  /** Sends a request and returns its JSON response. Rejects with an `ApiError`. */
  async call<Path extends keyof paths, M extends Method>(
    method: M, path: Path, options: Pick<RequestOptions<Path, M>, 'path' | 'query' | 'body'> = {},
  ): Promise<Result<Path, M>> {
    const target = buildTarget(path, options.path ?? {}, options.query ?? {})
    const attempts = method === 'get' ? Math.min(this.#origins.length, ATTEMPTS_MAX) : 1
    for (let attempt = 0, origin = this.#current; attempt < attempts; attempt += 1) {
      const answer = await this.#send(method, origin + target, options.body)
      if (answer) {
        this.#current = origin
        if (answer.status < 300) return answer.json
        if (answer.status === 401) this.#onRejected()
        throw new ApiError(answer.status, answer.json.detail || answer.json.title)
      }
      origin = this.#origins[(this.#origins.indexOf(origin) + 1) % this.#origins.length]!
      if (method === 'get') this.#current = origin
    }
    throw new ApiError(0, t(method === 'get' ? 'error.unreachable' : 'error.unknownOutcome'))
  }

  /** Returns a node's answer, or undefined if there is none or it comes from a proxy. */
  async #send(method: Method, url: string, body: unknown) {
    try {
      const response = await fetch(url, {
        method: method.toUpperCase(), body: JSON.stringify(body), cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS),
        headers: { authorization: `Bearer ${this.#token}`, ...(body !== undefined && { 'content-type': 'application/json' }) },
      })
      if (!response.ok && response.headers.get('content-type') !== 'application/problem+json') return undefined
      const text = await response.text()
      return { status: response.status, json: text ? JSON.parse(text) : undefined }
    } catch {
      return undefined
    }
  }
}

/** Fills the placeholders of a path, and appends the query parameters that have a value. */
function buildTarget(path: string, values: Record<string, unknown>, query: Record<string, unknown>): string {
  const filled = path.replace(/{(\w+)}/g, (_, name: string) => {
    const value = String(values[name])
    // The browser would resolve these to another route.
    if (value === '.' || value === '..') throw new ApiError(400, t('error.dots'))
    return encodeURIComponent(value)
  })
  const parameters = Object.entries(query).filter(([, value]) => value !== undefined && value !== '')
  return parameters.length === 0 ? filled : `${filled}?${new URLSearchParams(parameters.map(([name, value]) => [name, String(value)]))}`
}
