// Fuzzes a whole client, with open views, against a node that sends hostile frames and responses.

import assert from 'node:assert/strict'
import { create, fromBinary, toBinary, type MessageInitShape } from '@bufbuild/protobuf'
import { createClient, type Client } from '../client.js'
import { SynodError } from '../errors.js'
import * as pb from '../generated/frames_pb.js'
import { deriveConversationId, direct, fromHex } from '../ids.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import { assertBounded } from './content.fuzz.js'
import {
  ASSET_URI,
  CONVERSATIONS,
  hostileField,
  hostileJson,
  hostileMessage,
  ME,
  PEERS,
} from './generators.js'
import type { FuzzTarget } from './runner.js'

const TIME = '2026-01-02T03:04:05.678Z'
const MESSAGE = {
  conversationId: CONVERSATIONS[1],
  sequence: 1,
  senderId: 'mallory',
  groupId: 'spam',
  messageId: 'a',
  serverTimestamp: TIME,
  messageText: 'a',
  attachmentURI: [ASSET_URI],
  attachments: [{ uri: ASSET_URI, name: 'a', type: 'a', size: 1 }],
  replyTo: 'a-1',
  threadId: 'a-1',
  replyCount: 1,
  custom: {},
  mentions: [ME],
  reactions: [{ userId: ME, reaction: 'a' }],
  deleted: false,
}
const CONVERSATION = {
  conversationId: CONVERSATIONS[1],
  groupId: 'spam',
  name: 'a',
  memberCount: 1,
  custom: {},
  retention: { seconds: 1 },
  lastSequence: 1,
  lastChange: 1,
  lastActivity: TIME,
  lastMessage: MESSAGE,
  unread: 1,
  unreadCapped: false,
  read: 1,
  expiredUpTo: 1,
  unreadable: [{ first: 1, last: 1 }],
}
/**
 * A JSON body with the fields of all the HTTP responses that the client reads, so that the same
 * body can answer any request.
 */
const RESPONSE = {
  messages: [{ payload: [MESSAGE] }],
  next_after_id: null,
  unavailable: [],
  blocks: [{ userId: 'a' }],
  members: [{ userId: ME, role: 'member' }],
  userId: 'mallory',
  displayName: 'a',
  name: 'a',
  role: 'member',
  memberCount: 1,
  keyPackages: [],
  code: 'unavailable',
  detail: 'a',
  retry_after_ms: 1,
}
const { deliver, changes, channelHeads, historyPage, sent } = pb.ServerFrameSchema.field

const nextTurn = () => new Promise((resolve) => setImmediate(resolve))
const encodeFrame = (frame: MessageInitShape<typeof pb.ServerFrameSchema>['frame']) =>
  toBinary(pb.ServerFrameSchema, create(pb.ServerFrameSchema, { frame }))

interface Script {
  frames: (Uint8Array | string)[]
  /**
   * Each item of `pages` answers one request for a history page. Each item of `acknowledgements`
   * answers one send.
   */
  pages: Uint8Array[]
  acknowledgements: Uint8Array[]
  /** The node repeats these HTTP responses without end. */
  responses: { status: number; body: string }[]
}

/** Replaces the global `fetch` and `WebSocket`. Returns a function that passes a frame to the client, once it is connected. */
function installNode({ pages, acknowledgements, responses }: Script) {
  let requests = 0
  let welcomed: FakeSocket | undefined
  const onWelcomed = (socket: FakeSocket) => {
    welcomed = socket
  }
  class FakeSocket {
    onopen?: () => void
    onmessage?: (event: { data: unknown }) => void
    onclose?: (event: { code: number }) => void

    constructor() {
      setImmediate(() => this.onopen?.())
    }

    receive(frame: Uint8Array | string): void {
      this.onmessage?.({ data: typeof frame === 'string' ? frame : new Uint8Array(frame).buffer })
    }

    send(bytes: Uint8Array): void {
      const { frame } = fromBinary(pb.ClientFrameSchema, bytes)
      if (frame.case === 'hello') {
        this.receive(encodeFrame({ case: 'welcome', value: { node: 1n } }))
        onWelcomed(this)
      } else if (frame.case === 'readHistory' || frame.case === 'send') {
        const answer = (frame.case === 'send' ? acknowledgements : pages).pop()
        // The answer needs the request's tag. Protobuf merges concatenated messages, so appending a
        // frame that has only the tag sets that field in the answer.
        const tag = encodeFrame({
          case: frame.case === 'send' ? 'sent' : 'historyPage',
          value: { tag: frame.value.tag },
        })
        if (answer) this.receive(Buffer.concat([answer, tag]))
      }
    }

    close(): void {
      if (welcomed === this) welcomed = undefined
      this.onclose?.({ code: 0 })
    }
  }
  const fetch = async () => {
    const { status, body } = responses[requests++ % responses.length]!
    await nextTurn()
    return new Response(body, { status })
  }
  Object.assign(globalThis, { fetch, WebSocket: FakeSocket })
  return async (client: Client, frame: Uint8Array | string) => {
    while (!welcomed) {
      client.reconnect()
      await nextTurn()
    }
    welcomed.receive(frame)
    await nextTurn()
  }
}

export const hostileNode: FuzzTarget<Script> = {
  generate(random) {
    const frame = () => {
      const bytes = random.oneIn(2)
        ? hostileField(random, random.pick([deliver, deliver, changes, channelHeads]))
        : hostileMessage(random, pb.ServerFrameSchema)
      return random.oneIn(10) ? random.pick([random.mutate(bytes), '4000000000']) : bytes
    }
    const response = () => {
      const conversations = random.oneIn(4)
        ? []
        : [{ ...CONVERSATION, kind: random.pick(['group', 'channel']) }]
      const body = hostileJson(
        random,
        { ...RESPONSE, conversations, next_after: random.oneIn(4) ? 'a' : null },
        40,
      )
      return { status: random.oneIn(8) ? 503 : 200, body }
    }
    return {
      frames: Array.from({ length: 8 }, frame),
      pages: Array.from({ length: 3 }, () => hostileField(random, historyPage)),
      acknowledgements: Array.from({ length: 2 }, () => hostileField(random, sent)),
      responses: Array.from({ length: 2 }, response),
    }
  },

  async run(script) {
    const send = installNode(script)
    const storage = memoryStorage()
    await new Store(storage).account.signIn({
      user: ME,
      device: '0000000000000001',
      access: 'a',
      refresh: 'r',
      renewAt: Infinity,
    })
    const client = await createClient({ url: 'https://node.test', storage })
    client.on('error', (error) => void Promise.reject(error))
    client.conversations.subscribe(({ conversations }) => {
      for (const { lastMessage } of conversations) if (lastMessage) assertBounded(lastMessage)
    })
    for (const peer of PEERS) {
      client
        .timeline(peer, { start: 'unread' })
        .subscribe(({ messages }) => messages.forEach(assertBounded))
      client.thread(peer, 1).subscribe(({ replies }) => replies.forEach(assertBounded))
      await client.enqueue(peer, 'a')
    }
    for (const frame of script.frames) await send(client, frame)
    const calls = [
      client.messages.search('a'),
      client.messages.listThread({ conversation: CONVERSATIONS[1]!, seq: 1 }),
      client.blocks.fetch(),
      client.profiles.get('mallory'),
    ]
    await Promise.all(
      calls.map((call) =>
        call.catch((error: unknown) => assert.ok(error instanceof SynodError, error as Error)),
      ),
    )

    // Check that another conversation still works. Like a real node, the test delivers the message
    // repeatedly until it has arrived.
    let hasArrived = false
    client.on('message', ({ message }) => {
      hasArrived ||= message.sender === 'bob'
    })
    const message = {
      conversation: fromHex(deriveConversationId(ME, direct('bob'))),
      seq: 1n,
      sender: 'bob',
      receiver: ME,
      body: { text: 'hello' },
    }
    while (!hasArrived)
      await send(client, encodeFrame({ case: 'deliver', value: { messages: [message] } }))
    await client.close()
  },
}
