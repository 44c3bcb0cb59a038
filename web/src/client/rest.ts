// Client for the cluster's REST API (docs/openapi.json). It refreshes tokens, one tab at a time.

import type { Peer } from './ids'
import type { KeyResponse, KeyRequest, PublishedPackage } from './keys'
import type { WebTransportInfo } from './connection'
import { isAuthProblem, newConversation, toAttachments, type Conversation, type Message, type Problem } from './records'
import type { Session, Store } from './store'

/** A request was refused, or the server was unreachable. */
export class RestError extends Error {
  constructor(readonly problem: Problem) { super(problem.detail) }
}

export type Role = 'owner' | 'admin' | 'member'
export interface Group { groupId: string; conversationId: string; name: string; members: { userId: string; role: Role }[] }
export interface Device { deviceId: string; deviceName: string; createdAt: string; lastSeen: string; current: boolean }

/**
 * A token is refreshed this long before it expires, but not before the last quarter of its life.
 */
const REFRESH_MARGIN_MS = 90_000
const REQUEST_TIMEOUT_MS = 10_000
/** Upload chunk size. If a chunk times out, the node keeps the bytes it received. */
const CHUNK_BYTES = 1 << 20
const CHUNK_TIMEOUT_MS = 60_000
/** 32 kbit/s. A transfer that cannot be resumed gets the time that it takes at this rate. */
const BYTES_PER_MS_MIN = 4
/** An upload's bytes are on one node. These retries last long enough for that node to restart. */
const OFFSET_ATTEMPTS_MAX = 5
const OFFSET_RETRY_DELAY_MS = 3_000
const TUS_HEADERS = { 'tus-resumable': '1.0.0' }
/** The most conversations to list. Others appear when their messages arrive. */
const LISTED_MAX = 1_000

/** Problem codes that mean that a conversation has no keys. */
const NOT_ENCRYPTED_CODES = new Set(['not_encrypted', 'no_such_conversation', 'not_found'])

const UNREACHABLE: Problem = { code: 'unavailable', detail: 'The server cannot be reached.', retryable: true, retryAfter: 0, unknown: true, expected: 0 }

/** `baseUrl` defaults to the client's, and `signal` to the request timeout. */
type FetchOptions = RequestInit & { baseUrl?: string }

/** Upload callbacks. `resumeFrom` is the path that an earlier attempt passed to `onCreated`. */
export interface UploadOptions {
  resumeFrom: string | undefined
  /** Receives the path at which the upload can be resumed. */
  onCreated(at: string): Promise<void>
  /** Receives the fraction uploaded, from 0 to 1. */
  onProgress(part: number): void
}

export class RestClient {
  #rejectedToken = ''
  /** Where requests go: the connected node's origin, while there is one. */
  baseUrl: string

  constructor(readonly origin: string, private readonly store: Store, private readonly onSessionEnded: () => void) { this.baseUrl = origin }

  register(userId: string, password: string): Promise<unknown> {
    return this.#send('POST', '/v1/users', '', { userId, password })
  }

  signIn(userId: string, password: string, deviceName: string): Promise<Session> {
    return this.#requestSession('/v1/sessions', { userId, password, deviceName })
  }

  signOut(): Promise<unknown> { return this.#call('DELETE', '/v1/sessions/current') }

  /** Marks an access token as rejected, which forces a refresh. */
  invalidateToken(token: string): void { this.#rejectedToken = token }

  /** Returns the session, refreshing its access token if needed; undefined if signed out. */
  async session(at = this.baseUrl): Promise<Session | undefined> {
    const session = await this.store.session()
    if (!session || this.#isFresh(session)) return session
    // A tab that presented a token after another had used its successor would end the session.
    return navigator.locks.request('synod-token', async () => {
      const now = await this.store.session()
      if (!now || this.#isFresh(now)) return now
      try {
        const renewed = await this.#requestSession('/v1/sessions/refresh', { refreshToken: now.refresh }, at)
        await this.store.saveSession(renewed)
        return renewed
      } catch (error) {
        if (!(error instanceof RestError)) throw error
        // Only the cluster ends a session. A proxy's 403, 408 or 429 is a lost response.
        if (error.problem.code !== 'stale_refresh' && !isAuthProblem(error.problem)) throw new RestError({ ...error.problem, retryable: true })
        await this.store.clearSession()
        this.onSessionEnded()
        return undefined
      }
    })
  }

  #isFresh(session: Session): boolean { return session.access !== this.#rejectedToken && session.renewAt > Date.now() }

  /**
   * Requests a session. The token's lifetime is computed with the node's clock where available,
   * since the browser's may be wrong.
   */
  async #requestSession(path: string, body: object, at = this.baseUrl): Promise<Session> {
    const response = await this.#sendJson('POST', path, '', body, at)
    const { userId, deviceId, accessToken, refreshToken, expiresAt } = (await response.json()) as Record<string, string>
    const left = Date.parse(expiresAt!) - (Date.parse(response.headers.get('date') ?? '') || Date.now())
    const lifetime = left > 0 ? left : REFRESH_MARGIN_MS
    return { user: userId!, device: deviceId!, access: accessToken!, refresh: refreshToken!, renewAt: Date.now() + lifetime - Math.min(REFRESH_MARGIN_MS, lifetime / 4) }
  }

  async conversations(me: string): Promise<{ all: Conversation[]; complete: boolean }> {
    const all: Conversation[] = []
    let after: string | null = ''
    while (after !== null && all.length < LISTED_MAX) {
      const page: ListPage = await this.#call('GET', `/v1/conversations?limit=100${after && `&after=${after}`}`)
      all.push(...page.conversations.map((entry) => toConversation(entry, me)))
      after = page.next_after
    }
    return { all, complete: after === null }
  }

  async search(query: string): Promise<Message[]> {
    const found = await this.#call<{ messages: { payload: JsonMessage[] }[] }>('GET', `/v1/search?limit=50&q=${encodeURIComponent(query)}`)
    return found.messages.flatMap((page) => page.payload.map(toMessage))
  }

  user(name: string): Promise<{ userId: string; displayName: string }> { return this.#call('GET', `/v1/users/${encodeURIComponent(name)}`) }

  group(name: string): Promise<Group> { return this.#call('GET', groupPath(name)) }
  createGroup(name: string, members: string[]): Promise<{ groupId: string; conversationId: string }> { return this.#call('POST', '/v1/groups', { name, members }) }
  renameGroup(name: string, to: string): Promise<unknown> { return this.#call('PATCH', groupPath(name), { name: to }) }
  addMembers(name: string, members: string[]): Promise<unknown> { return this.#call('POST', `${groupPath(name)}/members`, { members }) }
  removeMember(name: string, user: string): Promise<unknown> { return this.#call('DELETE', `${groupPath(name)}/members/${encodeURIComponent(user)}`) }
  setRole(name: string, user: string, role: Role): Promise<unknown> { return this.#call('PUT', `${groupPath(name)}/members/${encodeURIComponent(user)}`, { role }) }

  settings(): Promise<{ hideRead: boolean; hidePresence: boolean }> { return this.#call('GET', '/v1/users/me/settings') }
  hidePresence(hidePresence: boolean): Promise<unknown> { return this.#call('PUT', '/v1/users/me/settings', { hidePresence }) }

  async devices(): Promise<Device[]> { return (await this.#call<{ sessions: Device[] }>('GET', '/v1/sessions')).sessions }
  endSession(device: string): Promise<unknown> { return this.#call('DELETE', `/v1/sessions/${device}`) }

  /** Executes a key request. Failures are returned as responses, not thrown. */
  async executeKeyRequest(request: KeyRequest, me: string): Promise<KeyResponse> {
    try {
      if (request.kind === 'groupInfo') return await this.#fetchGroupInfo(request.id)
      if (request.kind === 'roster') return await this.#fetchRoster(request, me)
      const body = request.package.slice()
      await this.#withAuth((authorization) => this.#fetch('/v1/sessions/current/key-package', { method: 'PUT', headers: { authorization }, body }))
      return { kind: 'published' }
    } catch (error) {
      const isPermanent = error instanceof RestError && !error.problem.retryable && error.problem.code !== 'unauthenticated'
      return { kind: isPermanent ? 'refused' : 'unavailable' }
    }
  }

  /**
   * Throws if this user may not enable encryption or no other member could decrypt. Messages would
   * otherwise wait forever.
   */
  async checkCanEncrypt(id: string, peer: Peer, me: string): Promise<void> {
    const members = peer.kind === 'group' ? (await this.group(peer.name)).members : [{ userId: peer.name, role: 'member' }]
    const own = members.find((item) => item.userId === me)
    if (own?.role === 'member') throw new RestError({ ...UNREACHABLE, code: 'not_allowed', detail: 'Only an owner or an admin can enable encryption.', retryable: false })
    const response = await this.#fetchRoster({ kind: 'roster', id, peer, of: members.map((item) => item.userId).filter((user) => user !== me) }, me)
    if (response.kind === 'roster' && response.packages.length === 0) throw new RestError({ ...UNREACHABLE, code: 'no_reader', detail: 'No other member has a device that supports encryption.', retryable: false })
  }

  async #fetchGroupInfo(id: string): Promise<KeyResponse> {
    try {
      const { epoch, groupInfo } = await this.#call<{ epoch: number; groupInfo: string }>('GET', `/v1/conversations/${id}/encryption`)
      return { kind: 'encrypted', epoch, groupInfo: decodeBase64(groupInfo) }
    } catch (error) {
      // Not encrypted, not created yet, or the cluster does not support encryption.
      if (error instanceof RestError && NOT_ENCRYPTED_CODES.has(error.problem.code)) return { kind: 'notEncrypted' }
      throw error
    }
  }

  async #fetchRoster({ peer, of }: Extract<KeyRequest, { kind: 'roster' }>, me: string): Promise<KeyResponse> {
    const members = peer.kind === 'direct' ? [...new Set([me, peer.name])] : (await this.group(peer.name)).members.map((item) => item.userId)
    const packages = await Promise.all(members.filter((user) => !of || of.includes(user)).map(async (user): Promise<PublishedPackage[]> => {
      const path = `/v1/users/${encodeURIComponent(user)}/key-packages`
      const { keyPackages } = await this.#call<{ keyPackages: { deviceId: string; keyPackage: string }[] }>('GET', path)
      return keyPackages.map((item) => ({ user, device: item.deviceId, bytes: decodeBase64(item.keyPackage) }))
    }))
    return { kind: 'roster', members, packages: packages.flat() }
  }

  /** Returns a node's WebTransport info; undefined if it offers none. */
  async webTransport(at: string): Promise<WebTransportInfo | undefined> {
    try {
      return (await (await this.#fetch('/v1/web-transport', { baseUrl: at })).json()) as WebTransportInfo
    } catch {
      return undefined
    }
  }

  async download(uri: string): Promise<Blob> {
    const response = await this.#withAuth((authorization) => this.#fetch(uri, { headers: { authorization }, signal: null }))
    return response.blob()
  }

  /** Uploads a file in chunks (tus 1.0), resuming an earlier attempt. Returns the asset's URI. */
  async upload(blob: Blob, { name, type }: { name: string; type: string }, { resumeFrom, onCreated, onProgress }: UploadOptions): Promise<string> {
    let at = resumeFrom ?? ''
    let received = resumeFrom ? await this.#uploadOffset(resumeFrom) : undefined
    if (received === undefined) {
      const filename = btoa(String.fromCharCode(...new TextEncoder().encode(name)))
      const extraHeaders = { 'upload-length': String(blob.size), 'upload-metadata': `filetype ${btoa(type || 'application/octet-stream')},filename ${filename}` }
      const response = await this.#uploadChunk('POST', '/v1/uploads', blob, 0, extraHeaders)
      at = new URL(response.headers.get('location') ?? '', this.baseUrl).pathname
      await onCreated(at)
      received = CHUNK_BYTES
    }
    while (received < blob.size) {
      onProgress(received / blob.size)
      await this.#uploadChunk('PATCH', at, blob, received, { 'upload-offset': String(received) })
      received += CHUNK_BYTES
    }
    return `/v1.0/asset/${at.slice(at.lastIndexOf('-') + 1)}`
  }

  /** Deletes a partial upload. */
  cancelUpload(upload: string): Promise<unknown> {
    return this.#withAuth((authorization) => this.#fetch(upload, { method: 'DELETE', headers: { ...TUS_HEADERS, authorization } }))
  }

  #uploadChunk(method: string, path: string, blob: Blob, from: number, extraHeaders: Record<string, string>): Promise<Response> {
    const body = blob.slice(from, from + CHUNK_BYTES)
    return this.#withAuth((authorization) => {
      const headers = { ...TUS_HEADERS, ...extraHeaders, authorization, 'content-type': 'application/offset+octet-stream' }
      // The POST cannot be resumed, because only its response has the upload's URL, so it gets time to finish.
      const timeoutMs = CHUNK_TIMEOUT_MS + (method === 'POST' ? Math.ceil(body.size / BYTES_PER_MS_MIN) : 0)
      return this.#fetch(path, { method, headers, body, signal: AbortSignal.timeout(timeoutMs) })
    })
  }

  /**
   * Returns the bytes received so far; undefined if the upload is gone or its node stays
   * unreachable.
   */
  async #uploadOffset(upload: string): Promise<number | undefined> {
    for (let attempt = 0; attempt < OFFSET_ATTEMPTS_MAX; attempt += 1) {
      const authorization = `Bearer ${await this.#accessToken()}`
      const response = await this.#fetchRaw(upload, { method: 'HEAD', headers: { ...TUS_HEADERS, authorization } })
      if (response.ok) return Number(response.headers.get('upload-offset'))
      if (response.status < 500) return undefined
      await new Promise((resolve) => setTimeout(resolve, OFFSET_RETRY_DELAY_MS))
    }
    return undefined
  }

  async #accessToken(): Promise<string> {
    const session = await this.session()
    if (!session) throw new RestError({ ...UNREACHABLE, code: 'unauthenticated', detail: 'You are signed out.', retryable: false })
    return session.access
  }

  /** Makes an authenticated call. If the token is rejected, retries once with a new one. */
  async #withAuth<T>(call: (authorization: string) => Promise<T>): Promise<T> {
    const token = await this.#accessToken()
    try {
      return await call(`Bearer ${token}`)
    } catch (error) {
      if (!(error instanceof RestError) || !isAuthProblem(error.problem)) throw error
      this.invalidateToken(token)
      return call(`Bearer ${await this.#accessToken()}`)
    }
  }

  #call<T>(method: string, path: string, body?: object): Promise<T> {
    return this.#withAuth((authorization) => this.#send<T>(method, path, authorization, body))
  }

  async #send<T>(method: string, path: string, authorization: string, body?: object): Promise<T> {
    const response = await this.#sendJson(method, path, authorization, body)
    return (response.status === 204 ? undefined : await response.json()) as T
  }

  #sendJson(method: string, path: string, authorization: string, body?: object, at = this.baseUrl): Promise<Response> {
    const headers: Record<string, string> = body ? { 'content-type': 'application/json' } : {}
    if (authorization) headers.authorization = authorization
    return this.#fetch(path, { baseUrl: at, method, headers, ...(body ? { body: JSON.stringify(body) } : {}) })
  }

  async #fetch(path: string, init: FetchOptions): Promise<Response> {
    const response = await this.#fetchRaw(path, init)
    if (!response.ok) throw new RestError(parseProblem(await response.text(), response.status))
    return response
  }

  /** Returns the response whatever its status. */
  async #fetchRaw(path: string, { baseUrl: at = this.baseUrl, ...init }: FetchOptions): Promise<Response> {
    try {
      return await (init.signal === undefined ? fetchUnlessStalled : fetch)(at + path, init)
    } catch {
      throw new RestError(UNREACHABLE)
    }
  }
}

/** Fetches a whole response. The request timeout restarts with each part that arrives. */
async function fetchUnlessStalled(url: string, init: RequestInit): Promise<Response> {
  const controller = new AbortController()
  const unlessStalled = <T>(step: Promise<T>) => {
    const timer = setTimeout(() => controller.abort(), REQUEST_TIMEOUT_MS)
    return step.finally(() => clearTimeout(timer))
  }
  const response = await unlessStalled(fetch(url, { ...init, signal: controller.signal }))
  // Reading a clone buffers the body for the caller.
  const reader = response.clone().body?.getReader()
  while (reader && !(await unlessStalled(reader.read())).done) continue
  return response
}

/**
 * Parses a problem document. Any other body, such as a proxy's, is retryable if the status is 5xx.
 */
function parseProblem(text: string, status: number): Problem {
  try {
    const found = JSON.parse(text) as { code: string; detail: string; retryable: boolean; retry_after_ms?: number; expected?: number }
    if (typeof found.code !== 'string') throw new TypeError('not a problem')
    const { code, detail } = found
    // A retry queries the upload's offset first.
    const retryable = found.retryable || code === 'offset_mismatch'
    return { code, detail, retryable, retryAfter: found.retry_after_ms ?? 0, unknown: code === 'unknown_outcome', expected: found.expected ?? 0 }
  } catch {
    return { ...UNREACHABLE, retryable: status >= 500, detail: `The server answered ${status}.` }
  }
}

function decodeBase64(base64: string): Uint8Array { return Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0)) }

function groupPath(name: string): string { return `/v1/groups/${encodeURIComponent(name)}` }

interface JsonMessage {
  conversationId: string; sequence: number; senderId: string; receiverId?: string; groupId?: string; messageId: string
  serverTimestamp: string; messageText: string; attachmentURI: string[]; replyTo?: string; edited?: boolean; deleted?: boolean
  attachments?: { uri: string; name: string; type: string; size: number }[]
  reactions?: { userId: string; reaction: string }[]; delivered: boolean; read: boolean; sealed?: { epoch: number; handshake?: object }
}
interface JsonConversation {
  conversationId: string; kind: 'direct' | 'group'; userId?: string; groupId?: string; name?: string; memberCount?: number
  encrypted?: boolean; lastSequence: number; lastActivity: string; lastMessage: JsonMessage | null; unread: number; read: number; expiredUpTo: number
}
interface ListPage { conversations: JsonConversation[]; next_after: string | null }

function toMessage(from: JsonMessage): Message {
  return {
    conversation: from.conversationId, seq: from.sequence, sender: from.senderId,
    peer: from.groupId ? { kind: 'group', name: from.groupId } : { kind: 'direct', name: from.receiverId ?? '' },
    messageId: from.messageId, at: Date.parse(from.serverTimestamp), text: from.messageText, uris: from.attachmentURI,
    attachments: from.attachments && toAttachments(from.attachments),
    replyTo: Number(from.replyTo?.split('-')[1] ?? 0), edits: from.edited ? 1 : 0, deleted: from.deleted ?? false,
    reactions: (from.reactions ?? []).map(({ userId, reaction }) => ({ user: userId, text: reaction })), chain: '',
    ...(from.sealed ? { seal: !from.sealed.handshake ? 'before' as const : Number(from.sealed.epoch) === 0 ? 'beginning' as const : 'keys' as const } : {}),
  }
}

function toConversation(entry: JsonConversation, me: string): Conversation {
  const newest = entry.lastMessage
  const own = newest?.senderId === me ? newest : undefined
  const row = newConversation(entry.conversationId, { kind: entry.kind, name: entry.userId ?? entry.groupId ?? '' })
  return {
    ...row, title: entry.name || row.peer.name, members: entry.memberCount ?? 2, last: entry.lastSequence,
    at: Date.parse(entry.lastActivity), ...(newest ? { newest: toMessage(newest) } : {}), read: entry.read, unread: entry.unread,
    reached: own?.delivered ? own.sequence : 0, seen: own?.read ? own.sequence : 0, first: entry.expiredUpTo + 1, encrypted: entry.encrypted ?? false,
  }
}
