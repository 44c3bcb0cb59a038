// Test support: a node in memory, for tests of whole clients. It serves conversation logs over
// connections and REST, and each user's key backup.

import type { Connection } from '../connection.js'
import type { Message, SeqRange } from '../records.js'
import type { ClientFrame, ServerFrame } from '../wire.js'
import {
  groupCluster,
  parseIdentity,
  type DeviceIdentity,
  type FakeCluster,
} from './fake-cluster.js'

const BACKUP_PAGE_ENTRIES = 3

const base64 = (bytes: Uint8Array) => Buffer.from(bytes).toString('base64')
const refuse = (status: number, code: string) =>
  Response.json({ code, detail: code, retryable: false }, { status })

interface Backup {
  keyId: string
  entries: Map<string, string>
}

export class FakeNode {
  readonly backups = new Map<string, Backup>()
  /** Every read confirmation for `log`. */
  readonly reads: { user: string; seq: number; unreadable: SeqRange[] }[] = []
  isQuotaUsed = false
  /** Makes REST calls fail, and leaves connections open. */
  isRestDown = false
  /**
   * Whether the node answers requests for a single entry of the conversation list.
   *
   * Tests of `client.consume` need these answers. The drawback is that a client may then fetch an
   * entry that already includes a message which the node has not delivered yet.
   */
  servesEntries = false
  /** The cluster's encryption policy, as the node reports it in the welcome frame. */
  isEncryptionForbidden = false
  #changes = 0
  readonly #connections = new Map<Connection, DeviceIdentity>()
  /** The last confirmed sequence number, by device and conversation. */
  readonly #cursors = new Map<string, number>()
  #devices = 0
  readonly logs: FakeCluster[]

  /** `log` is the default conversation. Most tests use no other. */
  constructor(readonly log: FakeCluster) {
    this.logs = [log]
  }

  addGroup(name: string, members: string[]): FakeCluster {
    const log = groupCluster(members, name, this.log.packages)
    this.logs.push(log)
    return log
  }

  #logOf(id: string | undefined): FakeCluster {
    return this.logs.find((log) => log.id === id) ?? this.log
  }

  /** Returns the last sequence number that the device has confirmed. */
  cursor(device: string, { id } = this.log): number {
    return this.#cursors.get(`${device} ${id}`) ?? 0
  }

  connect(): Connection {
    const connection: Connection = {
      transport: 'websocket',
      origin: 'https://node',
      onFrame: () => {},
      onClose: () => {},
      send: (frame) => this.#onFrame(connection, structuredClone(frame)),
      close: () => this.#connections.delete(connection),
    }
    return connection
  }

  /** Sends a frame to every connection, as a node that lies could. */
  broadcast(frame: ServerFrame): void {
    for (const connection of this.#connections.keys()) this.#push(connection, frame)
  }

  #push(connection: Connection, frame: ServerFrame): void {
    const copy = structuredClone(frame)
    setTimeout(() => connection.onFrame(copy))
  }

  #onFrame(connection: Connection, frame: ClientFrame): void {
    const reply = (response: ServerFrame) => this.#push(connection, response)
    if (frame.type === 'hello') {
      const identity = parseIdentity(frame.token)
      this.#connections.set(connection, identity)
      reply({
        type: 'welcome',
        ...identity,
        node: 1,
        resume: '',
        nodes: [],
        encryptionForbidden: this.isEncryptionForbidden,
      })
      for (const log of this.logs)
        reply({ type: 'deliver', messages: log.messages.slice(this.cursor(identity.device, log)) })
      return reply({ type: 'caughtUp' })
    }
    const identity = this.#connections.get(connection)
    if (!identity || !('tag' in frame)) return
    const { tag } = frame
    const log = this.#logOf(conversationOf(frame))
    const { id: conversation, messages } = log
    if (frame.type === 'send') {
      const count = messages.length
      const seq = log.append(identity.user, identity.device, frame.message)
      if (typeof seq !== 'number') return reply({ type: 'sent', tag, problem: seq })
      reply({ type: 'sent', tag, stored: { seq, at: log.now++, order: frame.message.order } })
      for (const other of this.#connections.keys())
        if (other !== connection)
          this.#push(other, { type: 'deliver', messages: messages.slice(count) })
    } else if (frame.type === 'change' && frame.op.kind === 'delete') {
      const { seq } = frame.op
      messages[seq - 1] = {
        ...messages[seq - 1]!,
        sealed: undefined,
        silent: undefined,
        deleted: true,
      }
      reply({ type: 'changed', tag })
      const change = {
        conversation,
        number: ++this.#changes,
        after: messages.length,
        by: identity.user,
        at: 0,
        what: { kind: 'deleted' as const, seq },
      }
      for (const other of this.#connections.keys())
        this.#push(other, { type: 'changes', changes: [change] })
    } else if (frame.type === 'confirm') {
      this.#cursors.set(
        `${identity.device} ${conversation}`,
        Math.max(frame.seq, this.cursor(identity.device, log)),
      )
      if (frame.read && log === this.log)
        this.reads.push({ user: identity.user, seq: frame.seq, unreadable: frame.unreadable ?? [] })
      reply({ type: 'confirmed', tag, conversation, read: frame.read ? frame.seq : 0 })
    } else if (frame.type === 'history') {
      reply({
        type: 'page',
        tag,
        messages: messages.slice(0, frame.before - 1),
        expired: 0,
        last: messages.length,
      })
    } else reply({ type: 'pong', tag })
  }

  readonly fetch = async (
    url: string,
    { method, headers, body }: RequestInit,
  ): Promise<Response> => {
    if (this.isRestDown) throw new TypeError('fetch failed')
    const { pathname: path, searchParams: query } = new URL(url)
    const json = typeof body === 'string' ? JSON.parse(body) : undefined
    if (path === '/v1/sessions') return this.#signIn(json.userId)
    const identity = parseIdentity(
      new Headers(headers).get('authorization')!.slice('Bearer '.length),
    )
    if (path.includes('/key-backup'))
      return this.#serveBackup(identity.user, `${method} ${path.split('/').at(-1)}`, query, json)
    if (path === '/v1/conversations')
      return Response.json({
        conversations: this.logs.flatMap((log) => this.#list(log, identity.user)),
        next_after: null,
      })
    const name = path.split('/')[3]
    const log = this.logs.find(({ id, peer }) => name === id || name === peer.name) ?? this.log
    if (this.servesEntries && path === `/v1/conversations/${log.id}`) {
      const [entry] = this.#list(log, identity.user)
      return entry ? Response.json(entry) : refuse(404, 'no_such_conversation')
    }
    if (path.endsWith('/messages'))
      return Response.json({ messages: [{ payload: log.messages.map(toJson) }] })
    if (path === '/v1/search') return Response.json({ messages: [], incomplete: false })
    if (path.startsWith('/v1/groups/'))
      return Response.json({
        kind: 'group',
        members: log.members.map((userId) => ({ userId, role: 'admin' })),
        capabilities: ['post', 'encrypt'],
      })
    if (path.endsWith('/key-package'))
      return Response.json(
        this.log.respond(identity, { kind: 'publish', package: body as Uint8Array }),
      )
    if (path.endsWith('/key-packages')) {
      const found = [...this.log.packages].filter(([owner]) => owner.startsWith(`${name}/`))
      return Response.json({
        keyPackages: found.map(([name, bytes]) => ({
          deviceId: name.split('/')[1],
          keyPackage: base64(bytes),
        })),
      })
    }
    const info = log.respond(identity, { kind: 'groupInfo', id: log.id })
    return info.kind === 'encrypted'
      ? Response.json({ epoch: info.epoch, groupInfo: base64(info.groupInfo) })
      : refuse(404, 'not_encrypted')
  }

  /** A new device starts at the end of the log. */
  #signIn(userId: string): Response {
    const deviceId = String((this.#devices += 1)).padStart(16, '0')
    for (const { id, messages } of this.logs)
      this.#cursors.set(`${deviceId} ${id}`, messages.length)
    const expiresAt = new Date(Date.now() + 3_600_000).toISOString()
    return Response.json({
      userId,
      deviceId,
      accessToken: `${userId}/${deviceId}`,
      refreshToken: 'refresh',
      expiresAt,
    })
  }

  #list({ id, peer, members, messages, epoch }: FakeCluster, user: string): object[] {
    const last = messages.at(-1)
    const name =
      peer.kind === 'group'
        ? { groupId: peer.name }
        : { userId: members.find((member) => member !== user) }
    const read = Math.max(
      0,
      ...this.reads
        .filter((item) => item.user === user && id === this.log.id)
        .map(({ seq }) => seq),
    )
    return !last
      ? []
      : [
          {
            conversationId: id,
            kind: peer.kind,
            ...name,
            encrypted: epoch > 0,
            lastSequence: last.seq,
            lastChange: this.#changes,
            read,
            expiredUpTo: 0,
            lastActivity: new Date(last.at).toISOString(),
            lastMessage: toJson(last),
            unread: messages.slice(read).filter(({ sender }) => sender !== user).length,
          },
        ]
  }

  #serveBackup(
    user: string,
    route: string,
    query: URLSearchParams,
    json: {
      keyId: string
      replaces?: string
      put: { id: string; data: string }[]
      delete: string[]
    },
  ): Response {
    const backup = this.backups.get(user)
    const done = new Response(null, { status: 204 })
    if (route === 'PUT key-backup') {
      if (backup && backup.keyId !== json.replaces) return refuse(409, 'conflict')
      this.backups.set(user, { keyId: json.keyId, entries: new Map() })
      return done
    }
    if (!backup) return refuse(404, 'not_found')
    const { keyId, entries } = backup
    if (route === 'GET key-backup') return Response.json({ keyId, entries: entries.size })
    if (route === 'GET entries') {
      const ids = [...entries.keys()]
        .sort()
        .filter((id) => id.startsWith(query.get('prefix') ?? '') && id > (query.get('after') ?? ''))
      const page = ids.slice(
        0,
        Math.min(BACKUP_PAGE_ENTRIES, Number(query.get('limit') ?? Infinity)),
      )
      return Response.json({
        keyId,
        entries: page.map((id) => ({ id, data: entries.get(id) })),
        next: page.length < ids.length ? page.at(-1) : null,
      })
    }
    if (route === 'DELETE key-backup') this.backups.delete(user)
    else if (json.keyId !== keyId) return refuse(409, 'conflict')
    else if (this.isQuotaUsed && json.put.length > 0) return refuse(403, 'quota_exceeded')
    for (const { id, data } of json?.put ?? []) entries.set(id, data)
    for (const id of json?.delete ?? []) entries.delete(id)
    return done
  }
}

function conversationOf(frame: ClientFrame): string | undefined {
  if (frame.type === 'send') return frame.message.conversation
  if (frame.type === 'change') return frame.op.conversation
  return 'conversation' in frame ? frame.conversation : undefined
}

function toJson({
  conversation,
  seq,
  sender,
  peer,
  messageId,
  at,
  text,
  deleted,
  sealed,
  silent,
}: Message): object {
  return {
    conversationId: conversation,
    sequence: seq,
    senderId: sender,
    [peer.kind === 'group' ? 'groupId' : 'receiverId']: peer.name,
    messageId,
    deleted,
    serverTimestamp: new Date(at).toISOString(),
    messageText: text,
    attachmentURI: [],
    sealed: sealed && { epoch: sealed.epoch, handshake: sealed.handshake && {}, silent },
  }
}
