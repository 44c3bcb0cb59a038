// Client for the cluster's REST API (docs/openapi.json). It renews tokens, one tab at a time.

import {
  boundCount,
  boundId,
  boundMessage,
  boundName,
  boundRanges,
  boundTime,
  checkConversationId,
} from './bounds.js'
import type { Capability } from './capabilities.js'
import type { WebTransportInfo } from './connection.js'
import {
  CLOSED,
  invalid,
  isAuthProblem,
  invalidResponse,
  localProblem,
  notInChannel,
  sessionMismatch,
  SIGNED_OUT,
  SynodError,
} from './errors.js'
import {
  fetchResponse,
  pathSegment,
  readError,
  readJson,
  REQUEST_TIMEOUT_MS,
  unreachable,
  type FetchOptions,
} from './http.js'
import { checkDerivedId, deriveDeviceId, type ConversationId, type Peer } from './ids.js'
import { toJson } from './json.js'
import { BackupApi } from './backup/api.js'
import { identityEntryId } from './backup/queue.js'
import type { ByteSource } from './keys/file.js'
import type { DeviceListing, KeyResponse, KeyRequest, PublishedPackage } from './keys/requests.js'
import type { LinkPreview } from './link-preview.js'
import { filterQuery } from './list/keys.js'
import { LIST_PAGE_SIZE } from './list/state.js'
import { sanitizeMentions } from './mentions.js'
import type { Network } from './network.js'
import type { ProfileRow } from './profiles/store.js'
import {
  newConversation,
  PINS_MAX,
  toAttachments,
  withOwnPeer,
  type Conversation,
  type CustomData,
  type Message,
  type NotificationLevel,
  type SeqRange,
} from './records.js'
import type { Session, Store } from './store.js'
import type {
  ConversationFilter,
  Device,
  Group,
  SessionTokens,
  ThreadPage,
  ThreadPageOptions,
  TokenProvider,
  TokenRequest,
  UnreadTotal,
  User,
} from './types.js'

export interface RestOptions {
  network: Pick<Network, 'fetch'>
  /** The source of sessions, unless the user signs in with a password. */
  provider?: { userId: string; token: TokenProvider } | undefined
  /** Runs `body` while no other tab renews the token. */
  exclusively<T>(body: () => Promise<T>): Promise<T>
  /** The session ended, or one of another device replaced it. */
  onSessionChanged(): void
}

/**
 * A token is refreshed this long before it expires, but not before the last quarter of its life.
 */
const REFRESH_MARGIN_MS = 90_000
/** All tabs wait for the token callback, so it may not hang. */
const TOKEN_TIMEOUT_MS = 30_000
/** Upload chunk size. If a chunk times out, the node keeps the bytes it received. */
const CHUNK_BYTES = 1 << 20
const CHUNK_TIMEOUT_MS = 60_000
/** 32 kbit/s. A transfer that cannot be resumed gets the time that it takes at this rate. */
const BYTES_PER_MS_MIN = 4
/** 2 MB/s. Before a node answers the request that completes an upload, it copies the whole file to other nodes. */
const REPLICATED_BYTES_PER_MS_MIN = 2_000
/** An upload's bytes are on one node. These retries last long enough for that node to restart. */
const OFFSET_ATTEMPTS_MAX = 5
const OFFSET_RETRY_DELAY_MS = 3_000
/** How long the cluster's size limit is used before it is fetched again. */
const UPLOAD_LIMIT_TTL_MS = 10_000
const TUS_HEADERS = { 'tus-resumable': '1.0.0' }
const LIST_PAGE_MAX = 100
/** The other members, the last sender and the users whom that message mentions. */
const ENTRY_PROFILES_MAX = 8
const OTHER_MEMBERS_MAX = 3
const TAGS_MAX = 16
/** Later versions may add capabilities. */
const CAPABILITIES_MAX = 64
/** The cluster's limit for the ids of a page that are unavailable. */
const LIST_IDS_MAX = 10_000
const HISTORY_PAGE_MAX = 100
/** A node ends a page at 512 KiB of content, which JSON's escapes can make six times as long. */
const RESPONSE_BYTES_MAX = 16 << 20

/** Problem codes that mean that a conversation has no keys. */
const NOT_ENCRYPTED_CODES = new Set(['not_encrypted', 'no_such_conversation', 'not_found'])
/** Problem codes that mean that a conversation is not, or no longer, the user's. */
const NOT_LISTED_CODES = new Set(['no_such_conversation', 'not_a_member'])

/** Asks for a page of the list, or with `since` for its changes. */
export interface ListQuery {
  filter?: ConversationFilter
  onlyEncrypted?: boolean
  /** Words of the conversation's name. */
  name?: string
  after?: string
  since?: string
  limit?: number
}

export interface ListResponse {
  entries: Conversation[]
  profiles: ProfileRow[]
  removed: ConversationId[]
  /** The conversations that may be missing because their shard is unavailable. */
  unavailable: ConversationId[]
  /** Whether any entry may be missing, also one that `unavailable` does not name. */
  isIncomplete: boolean
  /** Null on the last page. A page can be empty and still have a successor. */
  next: string | null
  token: string
}

/** The headers that say who makes a request; none for a request that needs no session. */
type AuthHeaders = Record<string, string>

/** `baseUrl` defaults to the client's. */
type RequestOptions = RequestInit & Pick<FetchOptions, 'timeoutMs'> & { baseUrl?: string }

/** Upload callbacks. `resumeFrom` is the path that an earlier attempt passed to `onCreated`. */
export interface UploadOptions {
  resumeFrom: string | undefined
  /** Receives the path at which the upload can be resumed. */
  onCreated(at: string): Promise<void>
  /** Receives the fraction uploaded, from 0 to 1. */
  onProgress(part: number): void
  signal?: AbortSignal
}

export class RestClient {
  #rejectedToken = ''
  #uploadLimit: { bytes: number; at: number } | undefined
  /** Where requests go: the connected node's origin, while there is one. */
  baseUrl: string

  readonly #closed = new AbortController()

  constructor(
    readonly origin: string,
    private readonly store: Store,
    private readonly options: RestOptions,
  ) {
    this.baseUrl = origin
  }

  close(): void {
    this.#closed.abort()
  }

  /** Asks the token callback for a session, unless one of its user is stored. */
  async start(): Promise<void> {
    const { provider } = this.options
    const isStored = async () => {
      const session = await this.store.session()
      return session !== undefined && [session.user, session.subject].includes(provider?.userId)
    }
    if (!provider || (await isStored())) return
    await this.options.exclusively(async () => {
      if (await isStored()) return
      const session = await this.#requestToken('start', this.baseUrl).catch((error: unknown) => {
        // The callback may have a cached token from before a sign-out.
        if (!(error instanceof SynodError) || error.code !== 'session_ended') throw error
        return this.#requestToken('rejected', this.baseUrl)
      })
      if (!session) throw new SynodError(SIGNED_OUT)
      await this.store.signIn(session)
      this.options.onSessionChanged()
    })
  }

  register(userId: string, password: string): Promise<unknown> {
    return this.#send('POST', '/v1/users', {}, { userId, password })
  }

  signIn(userId: string, password: string, deviceName: string): Promise<Session> {
    if (this.options.provider)
      throw invalid('token', 'is set, so this client does not sign in with a password')
    return this.#requestSession('/v1/sessions', { userId, password, deviceName }, { user: userId })
  }

  /** Ends the session and erases the store. If offline, the session lasts until a remote sign-out. */
  async signOut(): Promise<void> {
    await this.session().catch(() => {})
    // The lock keeps a tab whose connection this closes from asking for a new session.
    await this.options.exclusively(async () => {
      const session = await this.store.session()
      if (session)
        await this.#send('DELETE', '/v1/sessions/current', authHeaders(session)).catch(() => {})
      await this.store.clear()
    })
  }

  /** Marks an access token as rejected, which forces a renewal. */
  invalidateToken(token: string): void {
    this.#rejectedToken = token
  }

  /** Returns the session, renewing its access token if needed; undefined if signed out. */
  async session(at = this.baseUrl): Promise<Session | undefined> {
    const session = await this.store.session()
    if (!session || this.#isFresh(session)) return session
    // A tab that presented a token after another had used its successor would end the session.
    return this.options.exclusively(async () => {
      const old = await this.store.session()
      if (!old || this.#isFresh(old)) return old
      const renewed = await this.#renew(old, at).catch((error: unknown) => {
        // What waits for the token, such as an upload, must not fail for good.
        throw error instanceof SynodError && error.code !== 'closed'
          ? new SynodError({ ...error.problem, retryable: true }, { cause: error.cause })
          : error
      })
      this.#rejectedToken = ''
      if (!renewed) await this.store.clearSession()
      else if (renewed.device === old.device) await this.store.saveSession(renewed)
      else await this.store.signIn(renewed)
      if (renewed?.device !== old.device) this.options.onSessionChanged()
      return renewed
    })
  }

  #isFresh(session: Session): boolean {
    return session.access !== this.#rejectedToken && session.renewAt > Date.now()
  }

  /** The refresh token comes first, because it keeps the device and with it the encryption keys. */
  async #renew(old: Session, at: string): Promise<Session | undefined> {
    if (!old.refresh) {
      const reason = old.access === this.#rejectedToken ? 'rejected' : 'expiring'
      const renewed = await this.#requestToken(reason, at)
      if (renewed && !mayReplace(old, renewed)) throw sessionMismatch()
      return renewed
    }
    try {
      return await this.#requestSession(
        '/v1/sessions/refresh',
        { refreshToken: old.refresh },
        old,
        at,
      )
    } catch (error) {
      // Only the cluster ends a session. A proxy's 403, 408 or 429 is a lost response.
      if (
        !(error instanceof SynodError) ||
        (error.code !== 'stale_refresh' && !isAuthProblem(error.problem))
      )
        throw error
      return this.#requestToken('rejected', at)
    }
  }

  /**
   * Signs in or refreshes. The answer must be for the `expected` user and device: the store would be
   * erased for another user, and the encryption keys for another device.
   */
  async #requestSession(
    path: string,
    body: object,
    expected: { user: string; device?: string },
    at = this.baseUrl,
  ): Promise<Session> {
    const response = await this.#sendJson('POST', path, {}, body, at)
    const { userId, deviceId, accessToken, refreshToken, expiresAt } =
      await readJson<SessionTokens>(response)
    if (userId !== expected.user || deviceId !== (expected.device ?? deviceId))
      throw sessionMismatch()
    checkDeviceId(deviceId)
    return {
      user: userId,
      device: deviceId,
      access: accessToken,
      refresh: refreshToken,
      renewAt: renewalTime(Date.parse(expiresAt), response),
    }
  }

  /** Returns the session that the token callback provides; undefined if there is none. */
  async #requestToken(reason: TokenRequest['reason'], at: string): Promise<Session | undefined> {
    const { provider } = this.options
    if (!provider) return undefined
    const installationId = await this.store.installationId()
    const result = await this.#callProvider(provider.token, { reason, installationId })
    if (result === null) return undefined
    const [access, refresh = ''] =
      typeof result === 'string' ? [result] : [result?.accessToken, result?.refreshToken]
    const claims = readClaims(access)
    if (!claims)
      throw invalid(
        'token',
        'must return a session, a JWT or null. If your access tokens are opaque, return the ID token',
      )
    const isClaimed = (user: unknown) => Object.values(claims).includes(user)
    const ofAnotherUser = (user: unknown) =>
      invalid('token', `returned a token of ${user}, but userId is ${provider.userId}`)
    if (!isClaimed(provider.userId)) throw ofAnotherUser(claims.sub)
    // This checks the token, and tells which user and device it opens and what the node's time is.
    const auth = authHeaders({ access, ...(!refresh && { installation: installationId }) })
    const response = await this.#sendJson('GET', '/v1/sessions', auth, undefined, at)
    // A node of version 0.2 names no user. It knows everybody by `sub`.
    const { user = claims.sub, device } = await readJson(
      response,
      ({ userId, sessions }: { userId?: string; sessions: Device[] }) => ({
        user: userId,
        device: sessions.find(({ current }) => current)?.deviceId,
      }),
    )
    if (typeof user !== 'string' || !isClaimed(user)) throw sessionMismatch()
    if (user !== provider.userId && claims.sub !== provider.userId) throw ofAnotherUser(user)
    if (!device) throw new SynodError({ ...SIGNED_OUT, retryable: true })
    checkDeviceId(device)
    // A minted session names its device itself.
    if (typeof result !== 'string' && device !== (result.deviceId ?? device))
      throw sessionMismatch()
    return {
      user,
      device,
      access,
      refresh,
      renewAt: renewalTime((claims.exp ?? Infinity) * 1_000, response),
      // A cluster that is being upgraded ignores the id. Were it sent all the same, the end of the
      // upgrade would change the device in the middle of a session.
      ...(device === deriveDeviceId(user, installationId) && { installation: installationId }),
      ...(user !== provider.userId && { subject: provider.userId }),
    }
  }

  async #callProvider(
    token: TokenProvider,
    request: TokenRequest,
  ): Promise<Awaited<ReturnType<TokenProvider>>> {
    const { signal } = this.#closed
    if (signal.aborted) throw new SynodError(CLOSED)
    let giveUp = () => {}
    const timeout = new Promise<never>((_, reject) => {
      giveUp = () => reject(new Error('it did not answer in time'))
    })
    const timer = setTimeout(giveUp, TOKEN_TIMEOUT_MS)
    signal.addEventListener('abort', giveUp)
    try {
      return await Promise.race([token(request), timeout])
    } catch (cause) {
      const detail = `The token callback failed: ${cause instanceof Error ? cause.message : String(cause)}`
      throw new SynodError(
        localProblem(
          cause instanceof SynodError && cause.code === 'suspended'
            ? cause.code
            : 'token_unavailable',
          detail,
          { retryable: true },
        ),
        { cause },
      )
    } finally {
      clearTimeout(timer)
      signal.removeEventListener('abort', giveUp)
    }
  }

  conversations(
    { filter = {}, onlyEncrypted, name, after, since, limit = LIST_PAGE_SIZE }: ListQuery,
    me: string,
  ): Promise<ListResponse> {
    const query = new URLSearchParams(filterQuery(filter))
    query.set('limit', String(limit))
    if (after) query.set('after', after)
    if (since) query.set('since', since)
    if (name) query.set('q', name)
    if (onlyEncrypted) query.set('encrypted', 'true')
    const requestedAt = Date.now()
    return this.#get(`/v1/conversations?${query}`, (page: ListPage) =>
      toListResponse(page, me, requestedAt),
    )
  }

  /** Returns one entry of the list; undefined if the user has no such conversation. */
  async conversation(id: ConversationId, me: string): Promise<ListResponse | undefined> {
    const requestedAt = Date.now()
    try {
      return await this.#get(
        `/v1/conversations/${pathSegment('id', id)}`,
        (entry: JsonConversation) => {
          if (entry.conversationId !== id) throw new RangeError('it is another conversation')
          return toListResponse({ conversations: [entry] }, me, requestedAt)
        },
      )
    } catch (error) {
      if (error instanceof SynodError && NOT_LISTED_CODES.has(error.code)) return undefined
      throw error
    }
  }

  unread(): Promise<UnreadTotal> {
    return this.#get('/v1/unread', ({ messages, conversations, capped }: Partial<UnreadTotal>) => ({
      messages: boundCount(messages),
      conversations: boundCount(conversations),
      capped: capped === true,
    }))
  }

  /** Returns the profiles of up to 100 users. Those who do not exist are left out, and if `unavailable` possibly others. */
  users(ids: string[]): Promise<{ users: User[]; unavailable: boolean }> {
    return this.#get(
      `/v1/users?${new URLSearchParams(ids.map((id) => ['id', id]))}`,
      ({ users, unavailable }: { users: User[]; unavailable?: boolean }) => ({
        users: users.filter(({ userId }) => ids.includes(userId)),
        unavailable: unavailable === true,
      }),
    )
  }

  /**
   * `next` is the `before` of the next page. `unavailable` lists the conversations that were not searched.
   * If `isIndexing`, older messages were not searched.
   */
  async search(
    query: string,
    me: string,
    before = '',
    conversation?: ConversationId,
  ): Promise<{
    messages: Message[]
    next: string | null
    unavailable: string[]
    isIndexing: boolean
  }> {
    const scope = conversation
      ? `/v1/conversations/${pathSegment('conversation', conversation)}`
      : '/v1'
    const path = `${scope}/search?limit=50&q=${encodeURIComponent(query)}${before && `&before=${encodeURIComponent(before)}`}`
    return this.#get(path, (page: SearchPage) => ({
      messages: toMessages(page, me, conversation),
      next: typeof page.next_before === 'string' ? page.next_before : null,
      unavailable: page.unavailable?.map(boundId) ?? [],
      isIndexing: page.incomplete,
    }))
  }

  /** Returns a page of messages before or around an existing one. Encrypted messages have no content. */
  async history(
    id: string,
    anchor: { before: number } | { around: number },
    me: string,
  ): Promise<Message[]> {
    const query =
      'before' in anchor ? `before_id=${id}-${anchor.before}` : `around_id=${id}-${anchor.around}`
    return this.#get(
      `/v1/conversations/${id}/messages?limit=${HISTORY_PAGE_MAX}&${query}`,
      (page: MessagePage) => toMessages(page, me, id),
    )
  }

  /** Returns a page of a thread, which starts with its root. `next` is the `after` of the next page. */
  async thread(
    id: string,
    root: number,
    { after, limit = HISTORY_PAGE_MAX }: ThreadPageOptions,
    me: string,
  ): Promise<ThreadPage> {
    const path = `/v1/messages/${pathSegment('message', `${id}-${root}`)}/replies?limit=${limit}${after ? `&after_id=${id}-${after}` : ''}`
    return this.#get(path, (page: MessagePage & { next_after_id?: string | null }) => {
      return {
        messages: toMessages(page, me, id),
        next: boundCount(Number(page.next_after_id?.split('-')[1])) || null,
      }
    })
  }

  async createGroup(body: object): Promise<Group> {
    const response = await this.#withAuth((auth) =>
      this.#sendJson('POST', '/v1/groups', auth, body),
    )
    return readJson(response, (created: Group) => {
      checkDerivedId(created.conversationId, '', { kind: 'group', name: boundId(created.groupId) })
      return created
    })
  }

  group(name: string): Promise<Group> {
    return this.call('GET', groupPath(name))
  }

  async devices(): Promise<Device[]> {
    return (await this.call<{ sessions: Device[] }>('GET', '/v1/sessions')).sessions
  }

  blockedUsers(): Promise<string[]> {
    return this.#get('/v1/blocks', ({ blocks }: { blocks: { userId: string }[] }) =>
      blocks.map(({ userId }) => boundId(userId)),
    )
  }

  sendPartial({ kind, name }: Peer, messageId: string, messageText: string): Promise<unknown> {
    return this.call('POST', '/v1/messages/partial', {
      [kind === 'group' ? 'groupId' : 'receiverId']: name,
      messageId,
      messageText,
    })
  }

  withdrawPartial({ kind, name }: Peer, messageId: string): Promise<unknown> {
    const query = { [kind === 'group' ? 'groupId' : 'receiverId']: name, messageId }
    return this.call('DELETE', `/v1/messages/partial?${new URLSearchParams(query)}`)
  }

  /** Executes a key request. Failures are returned as responses, not thrown. */
  async executeKeyRequest(request: KeyRequest, me: string): Promise<KeyResponse> {
    try {
      if (request.kind === 'groupInfo') return await this.#fetchGroupInfo(request.id)
      if (request.kind === 'roster') return await this.#fetchRoster(request, me)
      if (request.kind === 'devices')
        return await this.listDevices(request.user, request.needsIdentity)
      const body = request.package.slice()
      await this.#withAuth((auth) =>
        this.#fetch('/v1/sessions/current/key-package', {
          method: 'PUT',
          headers: auth,
          body,
        }),
      )
      return { kind: 'published' }
    } catch (error) {
      const isPermanent =
        error instanceof SynodError &&
        !error.problem.retryable &&
        error.problem.code !== 'unauthenticated'
      return { kind: isPermanent ? 'refused' : 'unavailable' }
    }
  }

  /**
   * Throws if this user may not enable encryption or no other member could decrypt. Messages would
   * otherwise wait forever.
   */
  async checkCanEncrypt(id: string, peer: Peer, me: string): Promise<void> {
    const group = peer.kind === 'group' ? await this.group(peer.name) : undefined
    if (group?.kind === 'channel') throw notInChannel('end-to-end encryption')
    const members = group?.members ?? [{ userId: peer.name, role: 'member' }]
    // A node of version 0.2 sends no capabilities.
    if (group && !(group.capabilities?.includes('encrypt') ?? group.role !== 'member'))
      throw new SynodError(
        localProblem('not_allowed', 'You may not turn on encryption in this group.'),
      )
    const response = await this.#fetchRoster(
      {
        kind: 'roster',
        id,
        peer,
        of: members.map((item) => item.userId).filter((user) => user !== me),
      },
      me,
    )
    if (response.kind === 'roster' && response.packages.length === 0)
      throw new SynodError(
        localProblem('no_reader', 'No other member has a device that supports encryption.'),
      )
  }

  async #fetchGroupInfo(id: string): Promise<KeyResponse> {
    try {
      const { epoch, groupInfo, handshakeHidden } = await this.call<{
        epoch: number
        groupInfo: string
        handshakeHidden?: boolean
      }>('GET', `/v1/conversations/${id}/encryption`)
      const isHandshakeHidden = handshakeHidden === true
      return { kind: 'encrypted', epoch, groupInfo: decodeBase64(groupInfo), isHandshakeHidden }
    } catch (error) {
      // Not encrypted, not created yet, or the cluster does not support encryption.
      if (error instanceof SynodError && NOT_ENCRYPTED_CODES.has(error.problem.code))
        return { kind: 'notEncrypted' }
      throw error
    }
  }

  async #fetchRoster(
    { peer, of }: Extract<KeyRequest, { kind: 'roster' }>,
    me: string,
  ): Promise<KeyResponse> {
    if (!peer) return { kind: 'refused' }
    const members =
      peer.kind === 'direct'
        ? [...new Set([me, peer.name])]
        : (await this.group(peer.name)).members.map((item) => item.userId)
    const packages = await Promise.all(
      members.filter((user) => !of || of.includes(user)).map((user) => this.keyPackages(user)),
    )
    return { kind: 'roster', members, packages: packages.flat() }
  }

  async keyPackages(user: string): Promise<PublishedPackage[]> {
    const path = `/v1/users/${encodeURIComponent(user)}/key-packages`
    const { keyPackages } = await this.call<{
      keyPackages: { deviceId: string; keyPackage: string }[]
    }>('GET', path)
    return keyPackages.map((item) => ({
      user,
      device: String(item.deviceId),
      bytes: decodeBase64(item.keyPackage),
    }))
  }

  /** Returns a user's key packages. With `needsIdentity`, also says whether the key backup lacks their identity. */
  async listDevices(user: string, needsIdentity: boolean): Promise<DeviceListing> {
    const packages = await this.keyPackages(user)
    // A new identity would make the user's contacts verify again, which the recovery key spares them.
    const isMissing = needsIdentity && !(await new BackupApi(this).has(identityEntryId(user)))
    return { kind: 'devices', user, packages, noBackupAt: isMissing ? Date.now() : undefined }
  }

  /** Returns a node's WebTransport info; undefined if it offers none. */
  async webTransport(at: string): Promise<WebTransportInfo | undefined> {
    try {
      return await readJson<WebTransportInfo>(
        await this.#fetch('/v1/web-transport', { baseUrl: at }),
      )
    } catch {
      return undefined
    }
  }

  /** Returns the body of a small resource. */
  async download(path: string): Promise<Blob> {
    return (await this.#withAuth((auth) => this.#fetch(path, { headers: auth }))).blob()
  }

  /** Returns an asset's bytes from `from` up to `to` or its end, and its whole size. */
  async downloadRange(
    asset: string,
    from: number,
    to: number,
    signal?: AbortSignal,
  ): Promise<{ bytes: Blob; size: number }> {
    const response = await this.#withAuth((auth) => {
      const headers = { ...auth, range: `bytes=${from}-${to - 1}` }
      return this.#fetch(`/v1.0/asset/${asset}`, {
        headers,
        signal,
        cache: 'no-store',
        timeoutMs: CHUNK_TIMEOUT_MS,
      })
    }).catch((error: unknown) => {
      // No range of an empty file exists.
      if (from === 0 && error instanceof SynodError && error.code === 'range_not_satisfiable')
        return new Response()
      throw error
    })
    const bytes = await response.blob()
    if (response.status !== 206) return { bytes: bytes.slice(from, to), size: bytes.size }
    const size = Number(response.headers.get('content-range')?.split('/')[1])
    if (bytes.size !== Math.min(to, size) - from)
      throw unreachable(new Error('the response does not have the requested range'))
    return { bytes, size }
  }

  /** Returns the size in bytes of the largest asset; while the cluster is unreachable, the last known one. */
  async uploadLimit(): Promise<number | undefined> {
    if (Date.now() - (this.#uploadLimit?.at ?? 0) > UPLOAD_LIMIT_TTL_MS) {
      const response = await this.#fetch('/v1/uploads', { method: 'OPTIONS' }).catch(
        () => undefined,
      )
      const bytes = Number(response?.headers.get('tus-max-size'))
      if (bytes > 0) this.#uploadLimit = { bytes, at: Date.now() }
    }
    return this.#uploadLimit?.bytes
  }

  /** Uploads a file in chunks (tus 1.0), resuming an earlier attempt. Returns the asset's URI. */
  async upload(
    blob: ByteSource,
    { name, type }: { name: string; type: string },
    options: UploadOptions,
  ): Promise<string> {
    const { resumeFrom, onCreated, onProgress, signal } = options
    let at = resumeFrom ?? ''
    let received = resumeFrom ? await this.#uploadOffset(resumeFrom, blob.size, signal) : undefined
    if (received === undefined) {
      const filename = btoa(String.fromCharCode(...new TextEncoder().encode(name)))
      const extraHeaders = {
        'upload-length': String(blob.size),
        'upload-metadata': `filetype ${btoa(type || 'application/octet-stream')},filename ${filename}`,
      }
      const response = await this.#uploadChunk('POST', '/v1/uploads', blob, 0, extraHeaders, signal)
      at = new URL(response.headers.get('location') ?? '', this.baseUrl).pathname
      await onCreated(at)
      received = CHUNK_BYTES
    }
    while (received < blob.size) {
      onProgress(received / blob.size)
      await this.#uploadChunk(
        'PATCH',
        at,
        blob,
        received,
        { 'upload-offset': String(received) },
        signal,
      )
      received += CHUNK_BYTES
    }
    return assetUri(at)
  }

  /** Deletes a partial upload. */
  cancelUpload(upload: string): Promise<unknown> {
    return this.#withAuth((auth) =>
      this.#fetch(upload, { method: 'DELETE', headers: { ...TUS_HEADERS, ...auth } }),
    )
  }

  async #uploadChunk(
    method: string,
    path: string,
    blob: ByteSource,
    from: number,
    extraHeaders: Record<string, string>,
    signal?: AbortSignal,
  ) {
    const body = await blob.slice(from, from + CHUNK_BYTES)
    return this.#withAuth((auth) => {
      const headers = {
        ...TUS_HEADERS,
        ...extraHeaders,
        ...auth,
        'content-type': 'application/offset+octet-stream',
      }
      // The POST cannot be resumed, because only its response has the upload's URL, so it gets time to finish.
      const timeoutMs =
        CHUNK_TIMEOUT_MS +
        (method === 'POST' ? Math.ceil(body.size / BYTES_PER_MS_MIN) : 0) +
        (from + body.size === blob.size ? blob.size / REPLICATED_BYTES_PER_MS_MIN : 0)
      return this.#fetch(path, { method, headers, body, timeoutMs, signal })
    })
  }

  /**
   * Returns the bytes received so far; undefined if the upload is gone or its node stays
   * unreachable.
   */
  async #uploadOffset(
    upload: string,
    size: number,
    signal?: AbortSignal,
  ): Promise<number | undefined> {
    // If all bytes have arrived, this request completes the upload.
    const timeoutMs = REQUEST_TIMEOUT_MS + size / REPLICATED_BYTES_PER_MS_MIN
    for (let attempt = 0; attempt < OFFSET_ATTEMPTS_MAX; attempt += 1) {
      const auth = authHeaders(await this.#requireSession())
      const response = await this.#fetchRaw(upload, {
        method: 'HEAD',
        headers: { ...TUS_HEADERS, ...auth },
        timeoutMs,
        signal,
      })
      if (response.ok) return boundCount(Number(response.headers.get('upload-offset')))
      if (response.status < 500) return undefined
      await new Promise((resolve) => setTimeout(resolve, OFFSET_RETRY_DELAY_MS))
    }
    return undefined
  }

  async #requireSession(): Promise<Session> {
    const session = await this.session()
    if (!session) throw new SynodError(SIGNED_OUT)
    return session
  }

  /** Makes an authenticated call. If the token is rejected, retries once with a new one. */
  async #withAuth<T>(call: (auth: AuthHeaders) => Promise<T>): Promise<T> {
    const session = await this.#requireSession()
    try {
      return await call(authHeaders(session))
    } catch (error) {
      if (!(error instanceof SynodError) || !isAuthProblem(error.problem)) throw error
      this.invalidateToken(session.access)
      return call(authHeaders(await this.#requireSession()))
    }
  }

  /** Makes an authenticated call with JSON bodies. */
  call<T>(method: string, path: string, body?: object): Promise<T> {
    return this.#withAuth((auth) => this.#send<T>(method, path, auth, body))
  }

  /** Makes an authenticated GET request, whose response is invalid if `convert` throws. */
  async #get<Body, Result>(path: string, convert: (body: Body) => Result): Promise<Result> {
    return readJson(await this.#withAuth((auth) => this.#sendJson('GET', path, auth)), convert)
  }

  /** Sends bytes in an authenticated PUT request. */
  async putBlob(path: string, body: Blob): Promise<void> {
    await this.#withAuth((auth) =>
      this.#fetch(path, {
        method: 'PUT',
        headers: auth,
        body,
        timeoutMs: CHUNK_TIMEOUT_MS,
      }),
    )
  }

  async #send<T>(method: string, path: string, auth: AuthHeaders, body?: object): Promise<T> {
    const response = await this.#sendJson(method, path, auth, body)
    return (response.status === 204 ? undefined : await readJson(response)) as T
  }

  #sendJson(
    method: string,
    path: string,
    auth: AuthHeaders,
    body?: object,
    at = this.baseUrl,
  ): Promise<Response> {
    const headers = { ...auth, ...(body && { 'content-type': 'application/json' }) }
    return this.#fetch(path, {
      baseUrl: at,
      method,
      headers,
      ...(body ? { body: toJson('body', body) } : {}),
    })
  }

  async #fetch(path: string, init: RequestOptions): Promise<Response> {
    const response = await this.#fetchRaw(path, init)
    if (!response.ok) throw await readError(response)
    return response
  }

  /** Returns the response whatever its status. */
  async #fetchRaw(
    path: string,
    { baseUrl: at = this.baseUrl, timeoutMs, ...init }: RequestOptions,
  ): Promise<Response> {
    if (this.#closed.signal.aborted) throw new SynodError(CLOSED)
    return fetchResponse(this.options.network, at + path, init, {
      timeoutMs,
      bytesMax: RESPONSE_BYTES_MAX,
    })
  }
}

/**
 * Returns when to renew a token, by the local clock. Its lifetime is computed with the clock of the
 * node that sent `response`, since the local one may be wrong.
 */
function renewalTime(expiresAt: number, response: Response): number {
  const left = expiresAt - (Date.parse(response.headers.get('date') ?? '') || Date.now())
  const lifetime = left > 0 ? left : REFRESH_MARGIN_MS
  return Date.now() + lifetime - Math.min(REFRESH_MARGIN_MS, lifetime / 4)
}

interface Claims {
  sub?: string
  exp?: number
  iss?: string
  device?: string
}

function authHeaders({
  access,
  installation,
}: Pick<Session, 'access' | 'installation'>): AuthHeaders {
  return {
    authorization: `Bearer ${access}`,
    ...(installation && { 'synod-device': installation }),
  }
}

/**
 * Whether the session of an issuer's token may be followed by `renewed`. Another user would erase the
 * store and another device the encryption keys, so a node must not be able to cause either. A device
 * changes only if the token's claims do, or when it becomes the one that this installation names
 * (docs/reference/authentication.md, Devices).
 */
function mayReplace(old: Session, renewed: Session): boolean {
  if (renewed.user !== old.user) return false
  if (renewed.device === old.device || renewed.installation) return true
  const before = readClaims(old.access)
  const now = readClaims(renewed.access)
  return before?.iss !== now?.iss || before?.device !== now?.device
}

/** Reads the claims of a JWT without verifying it; undefined for anything else. */
function readClaims(token: string): Claims | undefined {
  try {
    return JSON.parse(
      atob(token.split('.')[1]!.replaceAll('-', '+').replaceAll('_', '/')),
    ) as object
  } catch {
    return undefined
  }
}

function decodeBase64(base64: string): Uint8Array {
  return Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0))
}

export function groupPath(name: string): string {
  return `/v1/groups/${pathSegment('groupId', name)}`
}

interface JsonMessage {
  conversationId: string
  sequence: number
  senderId: string
  receiverId?: string
  groupId?: string
  messageId: string
  serverTimestamp: string
  messageText: string
  attachmentURI: string[]
  replyTo?: string
  threadId?: string
  replyCount?: number
  edited?: boolean
  deleted?: boolean
  custom?: CustomData
  system?: boolean
  mentions?: string[]
  mentionAll?: boolean
  linkPreview?: LinkPreview
  attachments?: { uri: string; name: string; type: string; size: number }[]
  reactions?: { userId: string; reaction: string }[]
  delivered: boolean
  read: boolean
  sealed?: { epoch: number; handshake?: object; silent?: boolean }
}
interface JsonConversation {
  retention?: { days?: number; seconds?: number } | null
  conversationId: string
  kind: Conversation['kind']
  userId?: string
  groupId?: string
  name?: string
  memberCount?: number
  posting?: Conversation['posting']
  custom?: CustomData
  muted?: boolean
  notifications?: NotificationLevel
  markedUnread?: boolean
  clearedUpTo?: number
  hidden?: boolean
  pins?: number[]
  encrypted?: boolean
  lastSequence: number
  lastChange: number
  lastActivity: string
  lastMessage: JsonMessage | null
  unread: number
  read: number
  expiredUpTo: number
  unreadable?: SeqRange[]
  unreadCapped?: boolean
  pinned?: boolean
  archived?: boolean
  mentions?: number
  profiles?: User[]
  capabilities?: Capability[]
  managed?: boolean
  tags?: string[]
  avatar?: string
  otherMembers?: string[]
}
interface MessagePage {
  messages: { payload: JsonMessage[] }[]
}
interface ListPage {
  conversations: JsonConversation[]
  hidden?: JsonConversation[]
  removed?: string[]
  unavailable?: { conversationId: string }[]
  incomplete?: boolean
  next_after?: string | null
  token?: string
}
interface SearchPage extends MessagePage {
  next_before?: string | null
  unavailable?: string[]
  incomplete: boolean
}

/** Throws unless the message is of a conversation of `me`, and of `expected` if the request named one. */
function toMessage(from: JsonMessage, me: string, expected = from.conversationId): Message {
  if (from.conversationId !== expected) throw new RangeError('a message is of another conversation')
  const message = withOwnPeer(
    boundMessage({
      conversation: from.conversationId,
      seq: from.sequence,
      sender: from.senderId,
      peer: from.groupId
        ? { kind: 'group', name: from.groupId }
        : { kind: 'direct', name: from.receiverId ?? '' },
      messageId: from.messageId,
      at: Date.parse(from.serverTimestamp),
      text: from.messageText,
      uris: from.attachmentURI,
      attachments: from.attachments ? toAttachments(from.attachments) : undefined,
      custom: from.custom,
      system: from.system,
      mentions: sanitizeMentions(from.mentions),
      ...(from.mentionAll && !from.sealed && { mentionAll: true }),
      ...(from.linkPreview && !from.sealed && { linkPreview: from.linkPreview }),
      thread: Number(from.threadId?.split('-')[1]) || undefined,
      replyCount: from.replyCount,
      replyTo: Number(from.replyTo?.split('-')[1] ?? 0),
      edits: from.edited ? 1 : 0,
      deleted: from.deleted ?? false,
      reactions: (from.reactions ?? []).map(({ userId, reaction }) => ({
        user: userId,
        text: reaction,
      })),
      chain: '',
      ...(from.sealed
        ? {
            encryption: !from.sealed.handshake
              ? ('before' as const)
              : Number(from.sealed.epoch) === 0
                ? ('beginning' as const)
                : ('keys' as const),
          }
        : {}),
      ...(from.sealed && {
        text: '',
        custom: undefined,
        system: undefined,
        uris: [],
        attachments: undefined,
        mentions: undefined,
        reactions: [],
        silent: from.sealed.silent,
      }),
    }),
    me,
  )
  checkDerivedId(message.conversation, me, message.peer)
  return message
}

/** The encryption module cannot start with a malformed id, so the session must not be stored. */
function checkDeviceId(id: unknown): void {
  if (typeof id !== 'string' || !/^[0-9a-f]{16}$/.test(id))
    throw invalidResponse(new RangeError('a device id must have 8 bytes'))
}

/** Returns the URI of an upload's asset. It goes into the message, so a node must not be able to put text there. */
function assetUri(upload: string): string {
  const id = upload.slice(upload.lastIndexOf('-') + 1)
  if (!/^[0-9a-f]{32}$/.test(id))
    throw invalidResponse(new RangeError('an asset id must have 16 bytes'))
  return `/v1.0/asset/${id}`
}

function toMessages({ messages }: MessagePage, me: string, expected?: ConversationId): Message[] {
  return messages
    .flatMap(({ payload }) => payload)
    .map((message) => toMessage(message, me, expected))
}

function toListResponse(page: ListPage, me: string, fetchedAt: number): ListResponse {
  const hidden = page.hidden?.slice(0, LIST_PAGE_MAX) ?? []
  const entries = [...page.conversations.slice(0, LIST_PAGE_MAX), ...hidden]
  // The cluster lists a hidden conversation as removed too, for clients that know nothing else.
  const hasLeft = (id: string) => !hidden.some(({ conversationId }) => conversationId === id)
  const profiles = new Map<string, ProfileRow>()
  for (const entry of entries) {
    for (const user of entry.profiles?.slice(0, ENTRY_PROFILES_MAX) ?? []) {
      const userId = boundId(user.userId)
      profiles.set(userId, { userId, profile: { ...user, userId }, fetchedAt })
    }
  }
  return {
    entries: entries.map((entry) => toConversation(entry, me)),
    profiles: [...profiles.values()],
    removed: page.removed?.slice(0, LIST_IDS_MAX).filter(hasLeft).map(checkConversationId) ?? [],
    unavailable:
      page.unavailable
        ?.slice(0, LIST_IDS_MAX)
        .map(({ conversationId }) => checkConversationId(conversationId)) ?? [],
    isIncomplete: page.incomplete === true || Boolean(page.unavailable?.length),
    next: typeof page.next_after === 'string' ? page.next_after : null,
    token: typeof page.token === 'string' ? page.token : '',
  }
}

function toConversation(entry: JsonConversation, me: string): Conversation {
  const lastMessage = entry.lastMessage
  const own = lastMessage?.senderId === me ? lastMessage : undefined
  const row = newConversation(checkConversationId(entry.conversationId), {
    kind: entry.kind === 'direct' ? 'direct' : 'group',
    name: boundId(entry.userId ?? entry.groupId),
  })
  checkDerivedId(row.id, me, row.peer)
  return {
    ...row,
    kind: entry.kind,
    posting: entry.posting,
    changes: boundCount(entry.lastChange),
    title: (row.peer.kind === 'group' && entry.name) || row.peer.name,
    unnamed: (row.peer.kind === 'group' && !entry.name) || undefined,
    memberCount: boundCount(entry.memberCount ?? 2),
    custom: entry.custom,
    muted: entry.muted,
    mentionsOnly: entry.notifications === 'mentions' || undefined,
    markedUnread: entry.markedUnread || undefined,
    clearedUpTo: entry.clearedUpTo === undefined ? undefined : boundCount(entry.clearedUpTo),
    hidden: entry.hidden,
    pins: entry.pins?.slice(-PINS_MAX).map((seq) => boundCount(seq)),
    last: boundCount(entry.lastSequence),
    retention:
      boundCount(
        entry.retention?.days ? entry.retention.days * 86_400 : entry.retention?.seconds,
      ) || undefined,
    at: boundTime(Date.parse(entry.lastActivity)),
    ...(lastMessage ? { lastMessage: toMessage(lastMessage, me, row.id) } : {}),
    read: boundCount(entry.read),
    unread: boundCount(entry.unread),
    mentions: boundCount(entry.mentions),
    first: Math.max(boundCount(entry.expiredUpTo), boundCount(entry.clearedUpTo)) + 1,
    deliveredToAll: own?.delivered ? boundCount(own.sequence) : 0,
    readByAll: own?.read ? boundCount(own.sequence) : 0,
    encrypted: entry.encrypted ?? false,
    unreadable: entry.unreadable ? boundRanges(entry.unreadable) : undefined,
    unreadCapped: entry.unreadCapped,
    pinned: entry.pinned,
    archived: entry.archived,
    capabilities: entry.capabilities?.slice(0, CAPABILITIES_MAX).map(boundName) as
      Capability[] | undefined,
    managed: entry.managed,
    tags: entry.tags?.slice(0, TAGS_MAX).map(boundName),
    avatar: entry.avatar && boundName(entry.avatar),
    otherMembers: entry.otherMembers?.slice(0, OTHER_MEMBERS_MAX).map(boundId),
  }
}
