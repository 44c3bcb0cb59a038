// The types of the REST API's routes, derived from docs/openapi.json. The chat client, the backend
// client and the console check their requests against them, so a renamed path, parameter or field
// fails the type check.

import type { RawBody } from './backend/body.js'
import type { components, paths } from './generated/openapi.js'

export type Schemas = components['schemas']
export type Method = 'get' | 'put' | 'post' | 'patch' | 'delete' | 'head' | 'options'
export type Operation<Path extends keyof paths, M extends Method> = NonNullable<paths[Path][M]>
/** The paths that have this method. */
export type PathWith<M extends Method> = {
  [Path in keyof paths]: [Operation<Path, M>] extends [never] ? never : Path
}[keyof paths]
/**
 * The type of a request's or response's content: its JSON value, `Other` if the content is not
 * JSON, or `void` if there is none.
 */
type Content<Part, Other> = Part extends { content: { 'application/json': infer Value } }
  ? Value
  : Part extends { content: object }
    ? Other
    : void
export type Parameter<Op, Kind extends string> = Op extends { parameters: infer All }
  ? Kind extends keyof All
    ? NonNullable<All[Kind]>
    : never
  : never

/** The body of a route's request: its JSON, or else a `RawBody`. */
export type Body<Path extends keyof paths, M extends Method> =
  Operation<Path, M> extends { requestBody?: infer Part }
    ? Content<NonNullable<Part>, RawBody>
    : never
/** The query parameters of a route. */
export type Query<Path extends keyof paths, M extends Method> = Parameter<
  Operation<Path, M>,
  'query'
>
/** The body of a route's successful response: its JSON, or else a `Blob`. */
export type Result<Path extends keyof paths, M extends Method> =
  Operation<Path, M> extends { responses: infer All }
    ? Content<All[keyof All & (200 | 201 | 202 | 204)], Blob>
    : never

/** The path parameters, query and body that a route takes. A body that is not JSON is `bytes`. */
type Input<Path extends keyof paths, M extends Method> =
  Operation<Path, M> extends { parameters: infer All }
    ? Pick<All, keyof All & ('path' | 'query')> & BodyInput<Path, M>
    : never
type BodyInput<Path extends keyof paths, M extends Method> = [RawBody] extends [Body<Path, M>]
  ? { bytes: Blob | Uint8Array<ArrayBuffer> }
  : Operation<Path, M> extends { requestBody: object }
    ? { body: Body<Path, M> }
    : { body?: Body<Path, M> }

type KeyOfAny<Union> = Union extends unknown ? keyof Union : never
/** Forbids the fields of `Given` that `Allowed` lacks. */
type NoOthers<Given, Allowed> = { [Key in Exclude<keyof Given, KeyOfAny<Allowed>>]: never }
type Exact<Given, Allowed> = Allowed &
  NoOthers<Given, Allowed> & {
    [Key in keyof Given & keyof Allowed & ('query' | 'body')]?: NoOthers<Given[Key], Allowed[Key]>
  }

/**
 * The last argument of a function that calls a route: its `path` parameters, `query` and `body`,
 * and the function's own options, `Extra`. It can be omitted if the route requires none of them.
 *
 * Make `Given` a type parameter of that function. An unknown field is then an error even if it
 * comes from a variable or a spread, where TypeScript would otherwise accept it.
 */
export type RouteArguments<Path extends keyof paths, M extends Method, Given, Extra = unknown> = [
  Operation<Path, M>,
] extends [never]
  ? [noSuchRoute: never]
  : object extends Input<Path, M>
    ? [options?: Given & NoInfer<Exact<Given, Input<Path, M> & Extra>>]
    : [options: Given & NoInfer<Exact<Given, Input<Path, M> & Extra>>]

/**
 * `Public`, which is a type of the SDK's interface that a response is returned as. It compiles only
 * if `Json` has every field of `Public`, including the optional ones, with the same or a wider type.
 */
export type Narrowed<
  Json,
  Public extends { [Key in keyof Public]: Key extends keyof Json ? Json[Key] | undefined : never },
> = Public
