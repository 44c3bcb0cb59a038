// Replays the scripts in clients/sync-scripts, as the Rust client does. The README there describes
// the steps.

import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { create, toBinary, type MessageInitShape } from '@bufbuild/protobuf'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createClient, type Client } from './client.js'
import * as connection from './connection.js'
import * as pb from './generated/frames_pb.js'
import { deriveConversationId, fromHex, group } from './ids.js'
import type { Message } from './records.js'
import { memoryStorage } from './storage/memory.js'
import { Store } from './store.js'
import type { Timeline } from './types.js'
import { decode, HISTORY_PAGE_SIZE, type ClientFrame } from './wire.js'

const DIRECTORY = new URL('../../sync-scripts/', import.meta.url)
const STEP_MS = 100
/**
 * The longest that a client may take to connect, or to stop asking for history, in multiples of one
 * step's duration.
 */
const ROUNDS_MAX = 100
const MESSAGE_TIME = 1_000n
const CHANGE_TIME = 2_000n
const TEAM = group('team')
const ID = deriveConversationId('alice', TEAM)
const conversation = fromHex(ID)

type Frame = MessageInitShape<typeof pb.ServerFrameSchema>['frame']
type SendResult = MessageInitShape<typeof pb.SentSchema>['result']

/** A fake node whose behaviour a script controls. */
class ScriptedNode {
  isOnline = false
  /**
   * If set, the node tells the device that it cannot resume and must reset its state. The value is
   * the seq at which the history then ends.
   */
  resetAt: bigint | undefined
  connection: connection.Connection | undefined
  /**
   * The unanswered requests on this connection. `#sends` maps each message id to the tag of its
   * request.
   */
  readonly #sends = new Map<string, number>()
  historyReads: { tag: number; before: number }[] = []
  readonly ownIds = new Set<string>()
  #lastOrder = 0n
  readonly confirmed = { delivered: 0, read: 0, change: 0 }
  isInBackground = false

  accept(): connection.Connection {
    if (!this.isOnline) throw new Error('the node is offline')
    this.#sends.clear()
    this.historyReads = []
    this.connection = {
      transport: 'websocket',
      origin: 'https://node',
      send: (frame) => this.#onRequest(frame),
      close() {},
      onFrame() {},
      onClose() {},
    }
    return this.connection
  }

  disconnect(): void {
    this.isOnline = false
    this.connection?.onClose(1006)
    this.connection = undefined
  }

  /**
   * Answers REST requests. The conversation list includes the conversation only after a reset, and
   * then without a preview.
   */
  fetch(url: string): Response {
    const { pathname } = new URL(url)
    if (pathname === '/v1/sessions') {
      const expiresAt = new Date(Date.now() + 3_600_000).toISOString()
      return Response.json({
        userId: 'alice',
        deviceId: '0000000000000001',
        accessToken: 'access',
        refreshToken: 'refresh',
        expiresAt,
      })
    }
    if (pathname.endsWith('/encryption'))
      return Response.json({ code: 'not_encrypted' }, { status: 404 })
    if (pathname !== '/v1/conversations')
      return Response.json({ code: 'not_found' }, { status: 404 })
    if (this.resetAt === undefined)
      return Response.json({ conversations: [], unavailable: [{ conversationId: ID }] })
    const entry = {
      conversationId: ID,
      kind: 'group',
      groupId: 'team',
      lastSequence: Number(this.resetAt),
      lastChange: 0,
      read: 0,
      unread: 0,
      expiredUpTo: 0,
      lastActivity: new Date().toISOString(),
    }
    return Response.json({ conversations: [entry] })
  }

  write(frame: Frame): void {
    assert(this.connection, 'the client is not connected')
    const bytes = toBinary(pb.ServerFrameSchema, create(pb.ServerFrameSchema, { frame }))
    this.connection.onFrame(decode(bytes))
  }

  #onRequest(request: ClientFrame): void {
    const tag = 'tag' in request ? BigInt(request.tag) : 0n
    const { confirmed } = this
    switch (request.type) {
      case 'background':
        this.isInBackground = request.background
        break
      case 'hello':
        this.isInBackground = Boolean(request.background)
        return this.write({
          case: 'welcome',
          value: { node: 1n, resume: 'token', reset: this.resetAt !== undefined },
        })
      case 'ping':
        return this.write({ case: 'pong', value: { tag } })
      case 'confirm':
        confirmed.delivered = Math.max(confirmed.delivered, request.seq)
        if (request.read) confirmed.read = Math.max(confirmed.read, request.seq)
        return this.write({
          case: 'confirmed',
          value: { tag, conversation, read: BigInt(confirmed.read) },
        })
      case 'confirmChanges':
        confirmed.change = Math.max(confirmed.change, request.change)
        return this.write({ case: 'changesConfirmed', value: { tag } })
      case 'send':
        this.#sends.set(request.message.id, request.tag)
        break
      case 'history':
        this.historyReads.push(request)
    }
  }

  #message(word: string): pb.Message {
    const [seq = '', text = ''] = word.split(':')
    const isOwn = this.ownIds.has(text)
    return create(pb.MessageSchema, {
      conversation,
      seq: BigInt(seq),
      sender: isOwn ? 'alice' : 'bob',
      device: isOwn ? 1n : 2n,
      group: 'team',
      messageId: text,
      atMs: MESSAGE_TIME,
      body: { text },
      chain: new TextEncoder().encode(text),
    })
  }

  #answerSend(messageId: string, result: SendResult): Frame {
    const tag = this.#sends.get(messageId)
    assert(tag, 'the client has not sent this message')
    this.#sends.delete(messageId)
    return { case: 'sent', value: { tag: BigInt(tag), conversation, messageId, result } }
  }

  /** Returns the frame that a step sends. Only for steps that send exactly one frame. */
  frame(step: string, words: string[], atMs = MESSAGE_TIME): Frame {
    const [first = '', second = ''] = words
    switch (step) {
      case 'deliver':
        return { case: 'deliver', value: { messages: words.map((word) => this.#message(word)) } }
      case 'caught-up':
        return { case: 'caughtUp', value: {} }
      case 'left':
        return { case: 'left', value: { conversation } }
      case 'typing':
        return { case: 'typing', value: { conversation, user: 'bob', on: first === 'on' } }
      case 'partial':
        return {
          case: 'partial',
          value: { conversation, user: 'bob', messageId: first, text: second },
        }
      case 'cleared':
        return { case: 'entryChanged', value: { conversation, clearedUpTo: BigInt(first) } }
      case 'change': {
        const number = BigInt(first)
        const kind = changeKind(words.slice(1))
        const change = { conversation, number, by: 'bob', atMs: CHANGE_TIME + number, kind }
        return { case: 'changes', value: { changes: [change] } }
      }
      case 'status':
        return {
          case: 'status',
          value: { conversation, delivered: BigInt(first), read: BigInt(second) },
        }
      case 'head': {
        const head = {
          conversation,
          group: 'team',
          lastSeq: BigInt(first),
          lastChange: BigInt(second),
        }
        return { case: 'channelHeads', value: { heads: [head] } }
      }
      case 'stored': {
        const { seq, messageId } = this.#message(first)
        this.#lastOrder += 1n
        return this.#answerSend(messageId, {
          case: 'stored',
          value: { seq, atMs, order: this.#lastOrder },
        })
      }
      case 'refused':
        return this.#answerSend(first, { case: 'problem', value: { code: second } })
      default:
        throw new Error('unknown step')
    }
  }

  answerHistoryReads(words: string[], expired = 0n): void {
    const history = words.map((word) => this.#message(word))
    const lastSeq = history.at(-1)?.seq ?? expired
    for (const { tag, before } of this.historyReads.splice(0)) {
      const messages = history.filter(({ seq }) => seq < before).slice(-HISTORY_PAGE_SIZE)
      this.write({
        case: 'historyPage',
        value: { tag: BigInt(tag), conversation, messages, lastSeq, expired },
      })
    }
  }
}

function changeKind(words: string[]): MessageInitShape<typeof pb.ChangeKindSchema> {
  const [kind, target = '', text = ''] = words
  const seq = BigInt(target)
  if (kind === 'edit') return { kind: { case: 'edited', value: { seq, text } } }
  if (kind === 'delete') return { kind: { case: 'deleted', value: seq } }
  if (kind === 'react') return { kind: { case: 'reacted', value: { seq, reaction: text } } }
  throw new Error('unknown change')
}

function describeMessage({ seq, text, deleted, reactions }: Message): string {
  const content = `${seq}:${text}${deleted ? '(deleted)' : ''}`
  return [content, ...reactions.map((reaction) => reaction.text)].join('+')
}

/** The state of one script. */
class Replay {
  readonly node = new ScriptedNode()
  readonly errors: Error[] = []
  readonly #storage = memoryStorage()
  readonly #events: string[] = []
  client!: Client
  #timeline!: Timeline

  async start(): Promise<void> {
    this.client = await createClient({ url: 'https://node', storage: this.#storage })
    if (!this.client.userId) await this.client.signIn('alice', 'password')
    this.client.on('error', (error) => this.errors.push(error))
    this.client.on('message', ({ message }) => this.#events.push(String(message.seq)))
    this.client.on('conversation', ({ type }) => {
      if (type === 'left') this.#events.push(type)
    })
    this.#timeline = this.client.timeline(TEAM)
    this.#timeline.subscribe(() => {})
  }

  async runLine(line: string): Promise<void> {
    const all = line.replace(/#.*/, '').match(/\S+/g) ?? []
    const [step, ...words] = all.filter((word) => !word.includes('='))
    const [first = '', ...rest] = words
    const option = (name: string) => {
      const found = all.find((word) => word.startsWith(name))
      return found ? BigInt(found.slice(name.length)) : undefined
    }
    switch (step) {
      case undefined:
        return
      case 'expect':
        expect((await this.#observe(first)).join(' ')).toBe(rest.join(' '))
        break
      case 'send':
        this.node.ownIds.add(first)
        await this.client.enqueue(TEAM, first, { messageId: first })
        break
      // There is nothing to do for `open`. In this client, the script can observe messages only
      // through the timeline, so the timeline is always open.
      case 'open':
        break
      case 'retry':
        await this.client.messages.retry(first)
        break
      case 'discard':
        await this.client.messages.discard(first)
        break
      case 'background':
        this.client.setBackground(first === 'on')
        break
      case 'read':
        this.client.inbox.markRead({ conversation: ID, seq: Number(first) })
        break
      case 'load-older':
        void this.#timeline.loadOlder()
        break
      case 'restart':
        await this.client.close()
        this.node.disconnect()
        await this.start()
        break
      case 'wait':
        await vi.advanceTimersByTimeAsync(Number(first) * 1_000)
        break
      case 'connect':
        await this.#connect(option('reset='))
        break
      case 'disconnect':
        this.node.disconnect()
        break
      case 'history':
        await this.#serveHistory(words, option('expired='))
        break
      default:
        this.node.write(this.node.frame(step, words, option('at=')))
    }
    await vi.advanceTimersByTimeAsync(STEP_MS)
  }

  async #connect(resetAt: bigint | undefined): Promise<void> {
    this.node.isOnline = true
    this.node.resetAt = resetAt
    for (let round = 0; !this.node.connection; round++) {
      assert(round < ROUNDS_MAX, 'the client does not connect')
      await vi.advanceTimersByTimeAsync(STEP_MS)
    }
  }

  async #serveHistory(history: string[], expired: bigint | undefined): Promise<void> {
    assert(this.node.historyReads.length > 0, 'the client has not asked for history')
    for (let round = 0; this.node.historyReads.length > 0; round++) {
      assert(round < ROUNDS_MAX, 'the client keeps asking for history')
      this.node.answerHistoryReads(history, expired)
      await vi.advanceTimersByTimeAsync(STEP_MS)
    }
  }

  /** Returns the words that an `expect` step must have. */
  async #observe(subject: string): Promise<unknown[]> {
    const store = new Store(this.#storage)
    const { messages: outbox } = await store.outbox.all()
    switch (subject) {
      case 'messages':
        return (await store.history.latest(ID, 100)).map(describeMessage)
      case 'outbox':
        return outbox.filter(({ failed }) => !failed).map(({ text }) => text)
      case 'failed':
        return outbox.filter(({ failed }) => failed).map(({ text }) => text)
      case 'status': {
        const row = await store.conversations.get(ID)
        return [row?.deliveredToAll, row?.readByAll]
      }
      case 'screen': {
        const { messages, pending, partials } = this.#timeline.getSnapshot()
        return [
          ...messages.map(describeMessage),
          ...pending.map(
            ({ status, text }) => `${status === 'failed' ? status : 'queued'}:${text}`,
          ),
          ...partials.map(({ text }) => `partial:${text}`),
        ]
      }
      case 'typing':
        return this.#timeline.getSnapshot().typing
      case 'background':
        return [this.node.isInBackground ? 'on' : 'off']
      case 'events':
        return this.#events.splice(0)
      case 'confirmed':
        return Object.values(this.node.confirmed)
      default:
        throw new Error('unknown expectation')
    }
  }
}

test.each(readdirSync(DIRECTORY).filter((name) => name !== 'README.md'))('%s', async (name) => {
  const replay = new Replay()
  vi.useFakeTimers()
  vi.spyOn(Math, 'random').mockReturnValue(0.5)
  // Remove WebCrypto, because it runs in real time instead of virtual time. Without it the client
  // has no encryption keys, but otherwise works normally.
  vi.stubGlobal('crypto', undefined)
  vi.stubGlobal('fetch', async (url: string) => replay.node.fetch(url))
  vi.spyOn(connection, 'connect').mockImplementation(async () => replay.node.accept())
  onTestFinished(async () => {
    await replay.client.close()
    vi.useRealTimers()
    vi.unstubAllGlobals()
    vi.restoreAllMocks()
  })
  await replay.start()
  const lines = readFileSync(new URL(name, DIRECTORY), 'utf8').split('\n')
  for (const [index, line] of lines.entries()) {
    await replay.runLine(line).catch((cause: unknown) => {
      throw new Error(`${name}:${index + 1}: ${line}`, { cause })
    })
  }
  expect(replay.errors).toEqual([])
})
