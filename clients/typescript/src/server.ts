// The client for an application's backend. It holds an API key, so it must never run in a browser.
// Its request and response types are generated from docs/openapi.json.

import { createNetwork } from '#network'
import { Webhook } from 'standardwebhooks'
import { BYTES_TYPE, encodeBody, toBlob, type RawBody } from './backend/body.js'
import {
  addPart,
  atLine,
  emptyResult,
  importParts,
  type ImportResult,
  type ImportLine,
  type ImportSource,
} from './backend/import.js'
import { CLOSED, invalid, localProblem, SynodError } from './errors.js'
import type { components, paths } from './generated/openapi.js'
import {
  fetchResponse,
  memberBatches,
  parseOrigin,
  readError,
  REQUEST_TIMEOUT_MS,
  requestTarget,
  unreachable,
} from './http.js'
import { checkName, generateId } from './ids.js'
import type { Network } from './network.js'
import { assetId } from './records.js'
import type {
  Body,
  Operation,
  Parameter,
  PathWith,
  Query,
  Result,
  RouteArguments,
  Schemas,
} from './routes.js'

export { SynodError, type Problem } from './errors.js'
export { limitGraphemes } from './text.js'
export type { components, ImportLine, ImportResult, ImportSource, paths, RawBody }

export type { Body, Query, Result, RouteArguments, Schemas }

type Method = 'get' | 'put' | 'post' | 'patch' | 'delete'

type BlobPath = {
  [Path in PathWith<'get'>]: Result<Path, 'get'> extends Blob ? Path : never
}[PathWith<'get'>]
/** The routes whose GET returns a `Blob`. The response's media type cannot tell, because a file may be JSON. */
const BLOB_PATHS: Record<BlobPath, true> = {
  '/asset/{id}': true,
  '/v1.0/asset/{id}': true,
  '/v1/asset-links/{link}': true,
  '/v1/users/{user}/avatar': true,
  '/v1/groups/{group}/avatar': true,
  '/v1/admin/groups/{group}/avatar': true,
  '/v1/admin/reports/{id}/files/{asset}': true,
  '/v1/admin/users/{user}/export': true,
  '/docs': true,
  '/v1/cluster/metrics': true,
}

export interface RequestOptions<Path extends keyof paths, M extends Method> {
  /** Values for the placeholders in the path. */
  path?: Parameter<Operation<Path, M>, 'path'>
  query?: Query<Path, M>
  body?: Body<Path, M>
  /** Further headers, such as `range`, or the `content-type` of a `RawBody`. */
  headers?: Record<string, string>
  /** Whether to repeat a request that may have taken effect. By default, all but POST and PATCH. */
  idempotent?: boolean
  signal?: AbortSignal | undefined
}

type MessageEventType =
  'message.created' | 'message.updated' | 'message.deleted' | 'reaction.changed'
/** Of a message that has expired or whose group was deleted, only the required fields remain. */
type EventMessage = Pick<
  Schemas['Message'],
  'conversationId' | 'sequence' | 'canonicalId' | 'messageText'
> &
  Partial<Schemas['Message']> & { userId?: string }
/** An event of the feed or of a webhook. Checking `type` narrows `data`. */
export type FeedEvent = Omit<Schemas['Event'], 'type' | 'data'> &
  (
    | { type: MessageEventType; data: EventMessage }
    | { type: Exclude<Schemas['EventType'], MessageEventType>; data: Schemas['Event']['data'] }
  )

/**
 * A message to send.
 *
 * `messageId` defaults to a random id. If you pass your own, you can safely repeat the call,
 * because the cluster stores only one message for each id.
 */
export type NewMessage = Omit<Body<'/v1/messages', 'post'>, 'messageId'> & { messageId?: string }

/** What an edit replaces. An absent field is kept, and a `custom` of null removes the data. */
export type MessageEdit = Omit<Body<'/v1/messages/{id}', 'patch'>, 'changeId'>

/**
 * The options of an upload. If the content is a `File`, `name` and `type` default to the file's
 * name and type.
 */
export interface UploadOptions {
  name?: string
  type?: string
  signal?: AbortSignal
}

export interface ImportOptions {
  /**
   * Called after each part of the import, with the number of lines that have been stored so far.
   */
  onProgress?(lines: number): unknown
  signal?: AbortSignal
}

export interface ServerOptions {
  /** The address of a node or load balancer, or those of several nodes to fail over between. */
  url: string | string[]
  /** From `synod api-key create`. */
  apiKey: string
  /** The certificate authority to trust instead of the default ones, in PEM. */
  ca?: string | Uint8Array | undefined
  /** Attempts for each call. Defaults to 8, which outlasts the election of a new leader. */
  maxAttempts?: number
}

export interface EventOptions {
  /** Where to resume. Without it, the feed starts when the iteration does. */
  cursor?: string | undefined
  /**
   * Called with the feed position after the events that the caller's loop has finished handling.
   * Store that position to resume from it later.
   */
  onCursor?(cursor: string): unknown
  /** Ends the iteration. */
  signal?: AbortSignal
}

const BACKOFF_INITIAL_MS = 100
const BACKOFF_MS_MAX = 5_000
/**
 * If a node asks the client to wait longer than this before a retry, the SDK throws the error
 * instead of waiting.
 */
const RETRY_AFTER_MS_MAX = 30_000
const EVENT_WAIT_SECONDS = 20
const EVENT_PAGE_SIZE = 1_000
const MEMBER_PAGE_SIZE = 1_000
/**
 * The base timeout of a request with a `RawBody`. The time that the body takes to transfer at 100
 * kB/s is added to it.
 */
const UPLOAD_TIMEOUT_MS = 60_000
const UPLOAD_BYTES_PER_MS_MIN = 100
/** How long one part of an import is retried while the cluster is unavailable. */
const IMPORT_RETRY_PERIOD_MS = 120_000

interface Call {
  path?: object
  query?: Record<string, unknown>
  body?: unknown
  headers?: Record<string, string>
  idempotent?: boolean
  signal?: AbortSignal | undefined
}

/** Sends requests to one node until it fails, then to the next. */
class Transport {
  readonly #origins: string[]
  readonly #network: Network
  readonly #closed = new AbortController()
  #current = 0

  constructor(private readonly options: ServerOptions) {
    this.#origins = [options.url].flat().map(parseOrigin)
    if (this.#origins.length === 0) throw invalid('url', 'must have at least one address')
    if (typeof options.apiKey !== 'string' || !options.apiKey.trim())
      throw invalid('apiKey', 'must be a key from `synod api-key create`')
    this.#network = createNetwork(options.ca)
  }

  close(): void {
    this.#closed.abort(new SynodError(CLOSED))
    this.#network.close()
  }

  /** Returns the response unread if `isStream`, else its JSON or its bytes. */
  async send(
    method: Method,
    template: keyof paths,
    call: Call,
    { user, isStream = false }: { user?: string | undefined; isStream?: boolean },
  ): Promise<unknown> {
    const { signal, idempotent = method !== 'post' && method !== 'patch' } = call
    const target = requestTarget(template, call)
    const body = await encodeBody(call.body)
    const headers = {
      ...(body && { 'content-type': body.type }),
      ...Object.fromEntries(new Headers(call.headers)),
      authorization: `Bearer ${this.options.apiKey.trim()}`,
      ...(user && { 'synod-user': user }),
    }
    const init = { method: method.toUpperCase(), headers, body: body?.content }
    const timeoutMs =
      typeof init.body === 'object'
        ? UPLOAD_TIMEOUT_MS + init.body.size / UPLOAD_BYTES_PER_MS_MIN
        : REQUEST_TIMEOUT_MS + 1_000 * Number(call.query?.wait ?? 0)
    for (let attempt = 1; ; attempt += 1) {
      const node = this.#current
      try {
        this.#closed.signal.throwIfAborted()
        const response = await fetchResponse(
          this.#network,
          this.#origins[node] + target,
          { ...init, signal },
          { timeoutMs, isStream },
        )
        if (!response.ok) throw await readError(response)
        if (isStream) return response
        if (method === 'get' && template in BLOB_PATHS) return await response.blob()
        const text = await response.text()
        return text ? parseJson(text) : undefined
      } catch (error) {
        signal?.throwIfAborted()
        if (!(error instanceof SynodError) || !error.retryable) throw error
        const { unknown, retryAfter } = error.problem
        if (error.code !== 'rate_limited') this.#current = (node + 1) % this.#origins.length
        if (
          (unknown && !idempotent) ||
          retryAfter > RETRY_AFTER_MS_MAX ||
          attempt >= (this.options.maxAttempts ?? 8)
        )
          throw error
        const backoff = Math.min(BACKOFF_MS_MAX, BACKOFF_INITIAL_MS * 2 ** (attempt - 1))
        await this.sleep(Math.max(retryAfter, backoff * (0.5 + Math.random() / 2)), signal)
      }
    }
  }

  /** Ends early if `signal` aborts or the client closes. */
  sleep(ms: number, signal: AbortSignal | undefined): Promise<void> {
    const signals = signal ? [signal, this.#closed.signal] : [this.#closed.signal]
    return new Promise((resolve) => {
      const wake = () => {
        clearTimeout(timer)
        for (const one of signals) one.removeEventListener('abort', wake)
        resolve()
      }
      const timer = setTimeout(wake, signals.some(({ aborted }) => aborted) ? 0 : ms)
      for (const one of signals) one.addEventListener('abort', wake)
    })
  }
}

/**
 * Parses a response body. A body that is not JSON must come from a proxy instead of a node, so it
 * is reported as an unreachable node.
 */
function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch (cause) {
    throw unreachable(cause)
  }
}

/**
 * Calls the REST API's routes. A failed call is retried where that is safe, and otherwise rejects
 * with a `SynodError`.
 */
class Routes {
  /** @internal */
  constructor(
    /** @internal */ protected readonly transport: Transport,
    /** @internal */ private readonly user?: string,
  ) {}

  /** Calls any route of docs/openapi.json. A `RawBody` is sent unchanged, and any other body as JSON. */
  request<M extends Method, Path extends PathWith<M>>(
    method: M,
    path: Path,
    options: RequestOptions<Path, M> = {},
  ): Promise<Result<Path, M>> {
    return this.transport.send(method, path, options as Call, { user: this.user }) as Promise<
      Result<Path, M>
    >
  }
}

/** Acts as one user. Needs the scope `messages`. */
class UserClient extends Routes {
  /** Sends a message to a `receiverId` or `groupId`. It is stored once for each `messageId`. */
  send(message: NewMessage): Promise<Result<'/v1/messages', 'post'>> {
    return this.request('post', '/v1/messages', {
      body: { ...message, messageId: message.messageId ?? generateId() },
      idempotent: true,
    })
  }

  /**
   * Shows an unfinished message to the connected members. Pass the whole text so far. It is shown
   * until `send` stores a message with the same id.
   */
  sendPartial(body: Body<'/v1/messages/partial', 'post'>): Promise<void> {
    return this.request('post', '/v1/messages/partial', { body, idempotent: true })
  }

  /** Removes an unfinished message from the members' screens, for example because its model failed. */
  withdrawPartial(query: Query<'/v1/messages/partial', 'delete'>): Promise<void> {
    return this.request('delete', '/v1/messages/partial', { query })
  }

  /** Replaces a message's text, or the fields that `edit` names. */
  edit(id: string, edit: string | MessageEdit): Promise<Schemas['AppliedChange']> {
    const fields: MessageEdit = typeof edit === 'string' ? { messageText: edit } : edit
    return this.request('patch', '/v1/messages/{id}', {
      path: { id },
      body: { ...fields, changeId: generateId() },
      idempotent: true,
    })
  }

  delete(id: string): Promise<Schemas['AppliedChange']> {
    return this.request('delete', '/v1/messages/{id}', {
      path: { id },
      query: { changeId: generateId() },
    })
  }

  react(id: string, reaction: string): Promise<Schemas['AppliedChange']> {
    return this.request('put', '/v1/messages/{id}/reaction', {
      path: { id },
      body: { reaction, changeId: generateId() },
    })
  }

  /** Removes another user's reaction. Needs a group's owner or admin. */
  removeReaction(id: string, user: string): Promise<void> {
    return this.request('delete', '/v1/messages/{id}/reactions/{user}', { path: { id, user } })
  }

  /** Stores a file. Send the `uri` of the result in a message's `attachmentURI`. */
  async upload(
    content: RawBody,
    { name = (content as File)?.name, type, signal }: UploadOptions = {},
  ): Promise<Schemas['StoredAsset']> {
    const body = await toBlob(content)
    if (!body) throw invalid('content', 'must be bytes, a Blob, a stream or a string')
    const declared = type || body.type
    const headers = {
      // Replace a `multipart/` type. The cluster would parse such a body as a form, instead of
      // storing it as it is.
      'content-type': !declared || /^\s*multipart\//i.test(declared) ? BYTES_TYPE : declared,
      ...(name && {
        'content-disposition': `attachment; filename*=UTF-8''${encodeURIComponent(name).replace(/['()*]/g, (char) => `%${char.charCodeAt(0).toString(16)}`)}`,
      }),
    }
    return this.request('post', '/asset', { body, headers, signal })
  }

  /** Returns a file, by its URI or its id. The user must be its uploader, or a member of a conversation that it was sent to. */
  download(uri: string, { signal }: { signal?: AbortSignal } = {}): Promise<Blob> {
    return this.request('get', '/asset/{id}', { path: { id: assetId(uri) ?? uri }, signal })
  }

  /** Returns the number for an app's badge. Muted conversations are left out. */
  unreadTotal(): Promise<Schemas['UnreadTotal']> {
    return this.request('get', '/v1/unread')
  }

  pin(conversation: string): Promise<void> {
    return this.request('put', '/v1/conversations/{conversation}/pin', { path: { conversation } })
  }
  unpin(conversation: string): Promise<void> {
    return this.request('delete', '/v1/conversations/{conversation}/pin', {
      path: { conversation },
    })
  }
  archive(conversation: string): Promise<void> {
    return this.request('put', '/v1/conversations/{conversation}/archive', {
      path: { conversation },
    })
  }
  unarchive(conversation: string): Promise<void> {
    return this.request('delete', '/v1/conversations/{conversation}/archive', {
      path: { conversation },
    })
  }

  /** Returns a page of the thread that the message `id` starts. That message comes first, with `replyCount`. */
  listThread(
    id: string,
    query?: Query<'/v1/messages/{id}/replies', 'get'>,
  ): Promise<Schemas['HistoryPage']> {
    return this.request('get', '/v1/messages/{id}/replies', { path: { id }, query })
  }

  async markRead(conversation: string, sequence: number): Promise<void> {
    await this.request('put', '/v1/conversations/{conversation}/read', {
      path: { conversation },
      body: { sequence },
    })
  }

  listConversations(
    query?: Query<'/v1/conversations', 'get'>,
  ): Promise<Schemas['ConversationPage']> {
    return this.request('get', '/v1/conversations', { query })
  }

  listMessages(
    conversation: string,
    query?: Query<'/v1/conversations/{conversation}/messages', 'get'>,
  ): Promise<Schemas['HistoryPage']> {
    return this.request('get', '/v1/conversations/{conversation}/messages', {
      path: { conversation },
      query,
    })
  }

  createGroup(body: Body<'/v1/groups', 'post'>): Promise<Schemas['GroupIds']> {
    return this.request('post', '/v1/groups', { body })
  }

  /** Creates a channel with up to 1,000 other members; `addMembers` adds more. Only its owners and admins post, unless `posting` is `members`. */
  createChannel(body: Omit<Body<'/v1/groups', 'post'>, 'kind'>): Promise<Schemas['GroupIds']> {
    return this.createGroup({ ...body, kind: 'channel' })
  }

  getGroup(group: string): Promise<Schemas['Group']> {
    return this.request('get', '/v1/groups/{group}', { path: { group } })
  }

  /**
   * Adds users to the group, with up to 1,000 users in each request.
   *
   * If one request fails, the promise rejects, but the users of the earlier requests stay added. It
   * is safe to repeat the whole call.
   */
  async addMembers(group: string, members: string[]): Promise<Schemas['GroupIds']> {
    let ids!: Schemas['GroupIds']
    for (const batch of memberBatches(members)) {
      ids = await this.request('post', '/v1/groups/{group}/members', {
        path: { group },
        body: { members: batch },
        idempotent: true,
      })
    }
    return ids
  }

  /** Iterates over the members in ascending order of their ids. In a channel this needs an owner or admin. */
  async *members(group: string): AsyncGenerator<Schemas['Member'], void> {
    for (let after: string | null | undefined; after !== null;) {
      const page: Result<'/v1/groups/{group}/members', 'get'> = await this.request(
        'get',
        '/v1/groups/{group}/members',
        { path: { group }, query: { after, limit: MEMBER_PAGE_SIZE } },
      )
      yield* page.members
      after = page.next
    }
  }

  removeMember(group: string, user: string): Promise<void> {
    return this.request('delete', '/v1/groups/{group}/members/{user}', { path: { group, user } })
  }
}

type AdminUser = Result<'/v1/admin/users/{user}', 'get'>

class ServerClient extends Routes {
  /** Returns a client that acts as this user. */
  asUser(userId: string): UserClient {
    checkName('userId', userId)
    return new UserClient(this.transport, userId)
  }

  /** Creates a user, or updates the fields that are given. */
  putUser(user: string, body: Body<'/v1/admin/users/{user}', 'put'> = {}): Promise<AdminUser> {
    return this.request('put', '/v1/admin/users/{user}', { path: { user }, body })
  }

  getUser(user: string): Promise<AdminUser> {
    return this.request('get', '/v1/admin/users/{user}', { path: { user } })
  }

  /** Iterates over all users, or those whose id has a prefix. */
  async *users({ prefix }: { prefix?: string } = {}): AsyncGenerator<AdminUser, void> {
    for (let after: string | null | undefined; after !== null;) {
      const page: Result<'/v1/admin/users', 'get'> = await this.request('get', '/v1/admin/users', {
        query: { prefix, after },
      })
      yield* page.users
      after = page.next
    }
  }

  /** Opens a session for a new device. Return it whole to the chat client's `token` callback. */
  createSession(
    user: string,
    body: Body<'/v1/admin/users/{user}/sessions', 'post'> = {},
  ): Promise<Schemas['SessionTokens']> {
    // The request is safe to retry. At worst, a retry creates an extra session that nobody uses.
    return this.request('post', '/v1/admin/users/{user}/sessions', {
      path: { user },
      body,
      idempotent: true,
    })
  }

  /** Signs all of a user's devices out. */
  signOutUser(user: string): Promise<void> {
    return this.request('delete', '/v1/admin/users/{user}/sessions', { path: { user } })
  }

  /** Sets a password, and signs all devices out. */
  resetPassword(user: string, password: string): Promise<void> {
    return this.request('put', '/v1/admin/users/{user}/password', {
      path: { user },
      body: { password },
    })
  }

  suspendUser(user: string): Promise<AdminUser> {
    return this.request('put', '/v1/admin/users/{user}/suspension', { path: { user } })
  }
  unsuspendUser(user: string): Promise<AdminUser> {
    return this.request('delete', '/v1/admin/users/{user}/suspension', { path: { user } })
  }

  /** Sets a user's avatar to a PNG, JPEG or WebP image of at most 64 KiB. */
  setUserAvatar(user: string, image: RawBody): Promise<Schemas['StoredAvatar']> {
    return this.asUser(user).request('put', '/v1/users/me/avatar', { body: image })
  }

  /** Removes a user's avatar. This also works while the user is suspended. */
  removeUserAvatar(user: string): Promise<void> {
    return this.request('delete', '/v1/admin/users/{user}/avatar', { path: { user } })
  }

  /** Returns a response whose body streams all of a user's data as JSON lines. */
  exportUser(user: string): Promise<Response> {
    return this.transport.send(
      'get',
      '/v1/admin/users/{user}/export',
      { path: { user } },
      { isStream: true },
    ) as Promise<Response>
  }

  /** Deletes an account for good. `messages` says what happens to those that it sent. */
  deleteUser(
    user: string,
    { messages }: { messages: 'keep' | 'erase' },
  ): Promise<Result<'/v1/admin/users/{user}', 'delete'>> {
    return this.request('delete', '/v1/admin/users/{user}', { path: { user }, query: { messages } })
  }

  /**
   * Imports users, groups and messages, in parts of bounded size. A bad line rejects with `invalid_line`,
   * its `line` in the whole input and its `field`; the lines before it are stored. After any error,
   * import the same input again: lines that are stored count as `skipped`, as do those of a retried part.
   *
   * A line that differs from what is stored changes nothing and counts as `changed`; `changedLines` has
   * the first 1,000. Only `members` lines change the members of an existing group.
   */
  async import(
    lines: ImportSource,
    { onProgress, signal }: ImportOptions = {},
  ): Promise<ImportResult> {
    const total = emptyResult()
    let stored = 0
    for await (const part of importParts(lines)) {
      const counts = await this.#importPart(part.body, signal).catch((error: unknown) => {
        throw error instanceof SynodError && error.line !== undefined
          ? atLine(error, stored + error.line)
          : error
      })
      addPart(total, counts, stored)
      stored += part.lines
      await onProgress?.(stored)
    }
    return total
  }

  async #importPart(
    body: Blob,
    signal: AbortSignal | undefined,
  ): Promise<Result<'/v1/admin/import', 'post'>> {
    for (const deadline = Date.now() + IMPORT_RETRY_PERIOD_MS; ;) {
      try {
        return await this.request('post', '/v1/admin/import', {
          body,
          headers: { 'content-type': 'application/x-ndjson' },
          idempotent: true,
          signal,
        })
      } catch (error) {
        if (
          !(error instanceof SynodError) ||
          !error.retryable ||
          Date.now() + error.problem.retryAfter >= deadline
        )
          throw error
        await this.transport.sleep(Math.max(BACKOFF_INITIAL_MS, error.problem.retryAfter), signal)
      }
    }
  }

  /**
   * Creates a managed group: it has no owner, and its members may do only what `permissions` says. They see
   * it in their lists once it has a message. Rejects with `name_taken` if the `groupId` exists, which can also be
   * the work of an earlier attempt of this call.
   */
  createGroup(body: Body<'/v1/admin/groups', 'post'>): Promise<Schemas['GroupIds']> {
    const idempotent = body.groupId !== undefined
    return this.request('post', '/v1/admin/groups', { body, idempotent })
  }

  /**
   * Iterates over all groups and channels. `prefix` selects those whose id starts with it, and
   * `tag` selects those that have the tag.
   *
   * The group methods below work on any group. They need not act as a member or an owner.
   */
  async *groups({ prefix, tag }: { prefix?: string; tag?: string } = {}): AsyncGenerator<
    Schemas['GroupSummary'],
    void
  > {
    for (let after: string | null | undefined; after !== null;) {
      const page: Schemas['GroupPage'] = await this.request('get', '/v1/admin/groups', {
        query: { prefix, tag, after },
      })
      yield* page.groups
      after = page.next
    }
  }

  getGroup(group: string): Promise<Schemas['Group']> {
    return this.request('get', '/v1/admin/groups/{group}', { path: { group } })
  }

  /** Changes the fields that are given. */
  updateGroup(
    group: string,
    body: Schemas['UpdateGroupRequest'],
  ): Promise<Schemas['UpdatedGroup']> {
    return this.request('patch', '/v1/admin/groups/{group}', {
      path: { group },
      body,
      idempotent: true,
    })
  }

  /** Sets a group's picture to a PNG, JPEG or WebP image of at most 64 KiB. */
  setGroupAvatar(group: string, image: RawBody): Promise<Schemas['StoredAvatar']> {
    return this.request('put', '/v1/admin/groups/{group}/avatar', { path: { group }, body: image })
  }
  removeGroupAvatar(group: string): Promise<void> {
    return this.request('delete', '/v1/admin/groups/{group}/avatar', { path: { group } })
  }

  /** Deletes a group and its messages. Its id is never used again. */
  deleteGroup(group: string): Promise<void> {
    return this.request('delete', '/v1/admin/groups/{group}', { path: { group } })
  }

  /** Iterates over a group's members in ascending order of their ids. */
  async *members(group: string): AsyncGenerator<Schemas['Member'], void> {
    for (let after: string | null | undefined; after !== null;) {
      const page: Schemas['MemberPage'] = await this.request(
        'get',
        '/v1/admin/groups/{group}/members',
        { path: { group }, query: { after, limit: MEMBER_PAGE_SIZE } },
      )
      yield* page.members
      after = page.next
    }
  }

  /** Adds users, 1,000 in each request. If it rejects, earlier requests have taken effect, and it is safe to repeat the call. */
  async addMembers(group: string, members: string[]): Promise<void> {
    for (const batch of memberBatches(members)) {
      await this.request('post', '/v1/admin/groups/{group}/members', {
        path: { group },
        body: { members: batch },
        idempotent: true,
      })
    }
  }

  /** Sets a member's role. To replace the only owner, first make another member an owner. */
  setRole(group: string, user: string, role: Schemas['Role']): Promise<Schemas['Membership']> {
    return this.request('put', '/v1/admin/groups/{group}/members/{user}', {
      path: { group, user },
      body: { role },
    })
  }

  /** Removes a member. If they are the last owner, an active member inherits the group. */
  removeMember(group: string, user: string): Promise<void> {
    return this.request('delete', '/v1/admin/groups/{group}/members/{user}', {
      path: { group, user },
    })
  }

  /** Removes a user's reaction to any message, and erases its text. */
  removeReaction(id: string, user: string): Promise<void> {
    return this.request('delete', '/v1/admin/messages/{id}/reactions/{user}', {
      path: { id, user },
    })
  }

  /** Deletes anyone's message, by its canonical id. */
  deleteMessage(id: string): Promise<Result<'/v1/admin/messages/{id}', 'delete'>> {
    return this.request('delete', '/v1/admin/messages/{id}', { path: { id } })
  }

  /** Iterates over the reports, oldest first. */
  async *reports(): AsyncGenerator<Schemas['Report'], void> {
    for (let after: string | null | undefined; after !== null;) {
      const page: Result<'/v1/admin/reports', 'get'> = await this.request(
        'get',
        '/v1/admin/reports',
        { query: { after } },
      )
      yield* page.reports
      after = page.next
    }
  }

  /**
   * Downloads one of a report's `files`, given by its `uri` or its id. The file stays available
   * until the report is deleted, even if the reported message is gone.
   */
  downloadReportFile(id: string, uri: string): Promise<Blob> {
    return this.request('get', '/v1/admin/reports/{id}/files/{asset}', {
      path: { id, asset: uri.slice(uri.lastIndexOf('/') + 1) },
    })
  }

  deleteReport(id: string): Promise<void> {
    return this.request('delete', '/v1/admin/reports/{id}', { path: { id } })
  }

  /** The result has the `secret` for `verifyWebhook`, which is never shown again. */
  createWebhook(body: Body<'/v1/admin/webhooks', 'post'>): Promise<Schemas['CreatedWebhook']> {
    return this.request('post', '/v1/admin/webhooks', { body })
  }
  async listWebhooks(): Promise<Schemas['Webhook'][]> {
    return (await this.request('get', '/v1/admin/webhooks')).webhooks
  }
  deleteWebhook(id: string): Promise<void> {
    return this.request('delete', '/v1/admin/webhooks/{id}', { path: { id } })
  }

  /**
   * Follows the event feed until `signal` aborts or the client closes. It waits out any outage, and
   * throws only a permanent error such as `cursor_expired`.
   */
  async *events({ cursor, onCursor, signal }: EventOptions = {}): AsyncGenerator<FeedEvent, void> {
    while (!signal?.aborted) {
      let page: Schemas['EventPage']
      try {
        page = await this.request('get', '/v1/admin/events', {
          query: { cursor, limit: EVENT_PAGE_SIZE, wait: cursor ? EVENT_WAIT_SECONDS : 0 },
          signal,
        })
      } catch (error) {
        if (signal?.aborted || (error instanceof SynodError && error.code === 'closed')) return
        if (!(error instanceof SynodError) || !error.retryable) throw error
        await this.transport.sleep(Math.max(BACKOFF_MS_MAX, error.problem.retryAfter), signal)
        continue
      }
      yield* page.events as FeedEvent[]
      if (page.cursor !== cursor) await onCursor?.(page.cursor)
      cursor = page.cursor
    }
  }

  /** Ends the requests in flight. An idle client does not keep the process alive. */
  close(): void {
    this.transport.close()
  }
}

export type { ServerClient, UserClient }

export function createServerClient(options: ServerOptions): ServerClient {
  return new ServerClient(new Transport(options))
}

/**
 * Checks the signature and age of a webhook request, and returns its events. `body` must be the bytes
 * as they arrived, not parsed JSON. Throws `invalid_signature`. An event can arrive twice; its `id`
 * is then the same.
 */
export function verifyWebhook(
  secret: string,
  body: string | Uint8Array,
  headers: Headers | Record<string, string | string[] | undefined>,
): FeedEvent[] {
  if (typeof body !== 'string' && !(body instanceof Uint8Array))
    throw invalid('body', 'must be the raw body of the request, not parsed JSON')
  const webhook = new Webhook(secret)
  const fields = Object.fromEntries(
    typeof headers.entries === 'function' ? headers.entries() : Object.entries(headers),
  ) as Record<string, string>
  try {
    return (webhook.verify(body, fields) as { events: FeedEvent[] }).events
  } catch (cause) {
    throw new SynodError(
      localProblem(
        'invalid_signature',
        `The webhook request is not authentic: ${(cause as Error).message}.`,
      ),
      { cause },
    )
  }
}
