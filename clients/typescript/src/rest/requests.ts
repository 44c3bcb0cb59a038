// Makes requests as the signed-in user.

import { isAuthProblem, SynodError } from '../errors.js'
import { readJson, type JsonResponse } from '../http.js'
import type { Method, PathWith, Result, RouteArguments } from '../routes.js'
import { authorized, type Sessions } from './sessions.js'
import { route, type RouteRequest, type SendOptions, type Transport } from './transport.js'

export class Requests {
  constructor(
    readonly transport: Transport,
    readonly sessions: Sessions,
  ) {}

  /** Calls a route, and returns its JSON response. */
  async call<M extends Method, Path extends PathWith<M>, const Given = object>(
    method: M,
    path: Path,
    ...options: RouteArguments<Path, M, Given, SendOptions>
  ): Promise<Result<Path, M>> {
    const response = await this.send(route<M, Path, Given>(method, path, ...options))
    return (response.status === 204 ? undefined : await readJson(response)) as Result<Path, M>
  }

  /** Passes the JSON response to `convert`. If `convert` throws, the response counts as invalid. */
  async read<Body, Value>(
    request: RouteRequest<Body>,
    convert: (body: Body) => Value,
  ): Promise<Value> {
    return readJson(await this.send(request), convert)
  }

  /** Returns the successful response. If the token is rejected, retries once with a new one. */
  async send<Body>(request: RouteRequest<Body>): Promise<JsonResponse<Body>> {
    const { sessions, transport } = this
    const session = await sessions.require()
    try {
      return await transport.send(authorized(request, session))
    } catch (error) {
      if (!(error instanceof SynodError) || !isAuthProblem(error.problem)) throw error
      sessions.invalidateToken(session.access)
      return transport.send(authorized(request, await sessions.require()))
    }
  }
}
