// A connection to a node: WebTransport where it works, WebSocket otherwise. It only transports
// frames; the protocol logic is in core.ts.

import type { Network } from './network.js'
import { decode, encode, FRAME_BYTES_MAX, type ClientFrame, type ServerFrame } from './wire.js'

export interface Connection {
  readonly transport: 'webtransport' | 'websocket'
  readonly origin: string
  send(frame: ClientFrame): void
  close(): void
  onFrame: (frame: ServerFrame) => void
  onClose: (code: number) => void
}

/** A node's WebTransport URL, with the SHA-256 hashes of self-signed certificates to accept. */
export interface WebTransportInfo {
  url: string
  certificateHashes: string[]
}
/** Fetches a node's WebTransport info; undefined if it offers none. */
export type WebTransportLookup = (origin: string) => Promise<WebTransportInfo | undefined>

/**
 * How long WebTransport is tried before WebSocket is tried too. Where UDP packets are dropped,
 * waiting for WebTransport to fail would take seconds.
 */
const HEAD_START_MS = 400
/**
 * How long each node is tried before the next one is tried too.
 *
 * The delay is long because other nodes may be on the local network, and some browsers prompt the
 * user before a page connects to it.
 */
const NODE_HEAD_START_MS = 2_000
const CONNECT_TIMEOUT_MS = 6_000

/** Connects to the first origin that responds, over whichever transport opens first. */
export function connect(
  origins: string[],
  lookup: WebTransportLookup,
  network: Network,
): Promise<Connection> {
  const nodes = origins.map(
    (origin) => () =>
      raceStaggered(
        [() => openWebTransport(origin, lookup), () => openWebSocket(origin, network)],
        HEAD_START_MS,
      ),
  )
  return raceStaggered(nodes, NODE_HEAD_START_MS)
}

/**
 * Starts the attempts one after another: each starts when the previous one has failed or its head
 * start has passed. Resolves with the first success, and closes any that succeed later.
 */
export function raceStaggered<T extends { close(): void }>(
  attempts: (() => Promise<T>)[],
  headStartMs: number,
): Promise<T> {
  return new Promise((resolve, reject) => {
    let started = 0
    let failed = 0
    let won = false
    const startNext = () => {
      const attempt = attempts[started]
      if (won || !attempt) return
      started += 1
      const position = started
      const next = () => {
        if (position === started) startNext()
      }
      const timer = setTimeout(next, headStartMs)
      attempt().then(
        (opened) => {
          clearTimeout(timer)
          if (won) return opened.close()
          won = true
          resolve(opened)
        },
        (error: unknown) => {
          clearTimeout(timer)
          failed += 1
          if (failed === attempts.length) reject(error)
          else next()
        },
      )
    }
    startNext()
  })
}

async function openWebTransport(origin: string, lookup: WebTransportLookup): Promise<Connection> {
  if (typeof WebTransport === 'undefined') throw new Error('this runtime has no WebTransport')
  const info = await lookup(origin)
  if (!info) throw new Error('this node has no WebTransport')
  const serverCertificateHashes = info.certificateHashes.map((hash) => ({
    algorithm: 'sha-256',
    value: Uint8Array.from(atob(hash), (char) => char.charCodeAt(0)),
  }))
  const session = new WebTransport(
    info.url,
    serverCertificateHashes.length > 0 ? { serverCertificateHashes } : {},
  )
  session.closed.catch(() => {}) // Reported through `onClose` below.
  const timer = setTimeout(() => session.close(), CONNECT_TIMEOUT_MS)
  await session.ready.finally(() => clearTimeout(timer))
  const stream = await session.createBidirectionalStream()
  const writer = stream.writable.getWriter()
  const conn: Connection = {
    transport: 'webtransport',
    origin,
    send: (frame) => void writer.write(withLengthPrefix(encode(frame))).catch(() => {}),
    close: () => session.close(),
    onFrame: () => {},
    onClose: () => {},
  }
  void readFrames(stream.readable, conn)
  session.closed.then(
    (info) => conn.onClose(info.closeCode ?? 0),
    () => conn.onClose(0),
  )
  return conn
}

/** Prefixes a frame with its length (32 bits, big-endian) for a stream transport. */
export function withLengthPrefix(frame: Uint8Array): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(4 + frame.length)
  new DataView(bytes.buffer).setUint32(0, frame.length)
  bytes.set(frame, 4)
  return bytes
}

/** Reassembles length-prefixed frames from stream chunks. */
export class FrameSplitter {
  readonly #prefix = new Uint8Array(4)
  /** The prefix or the frame that is being filled. Each byte is copied once, however small the chunks are. */
  #target = this.#prefix
  #filled = 0;

  *push(chunk: Uint8Array): Generator<Uint8Array> {
    for (let offset = 0; ;) {
      const part = chunk.subarray(offset, offset + this.#target.length - this.#filled)
      this.#target.set(part, this.#filled)
      this.#filled += part.length
      offset += part.length
      if (this.#filled < this.#target.length) return
      this.#filled = 0
      if (this.#target === this.#prefix) {
        const length = new DataView(this.#prefix.buffer).getUint32(0)
        if (length > FRAME_BYTES_MAX)
          throw new RangeError(`frame of ${length} bytes exceeds the limit`)
        this.#target = new Uint8Array(length)
      } else {
        const frame = this.#target
        this.#target = this.#prefix
        yield frame
      }
    }
  }
}

async function readFrames(readable: ReadableStream<Uint8Array>, conn: Connection): Promise<void> {
  const reader = readable.getReader()
  const splitter = new FrameSplitter()
  try {
    for (;;) {
      const { value, done } = await reader.read()
      if (done) break
      for (const frame of splitter.push(value)) conn.onFrame(decode(frame))
    }
  } catch {
    // Ignore the error. The session's close event reports the reason.
  }
  conn.close()
}

function openWebSocket(origin: string, network: Network): Promise<Connection> {
  return new Promise((resolve, reject) => {
    const socket = network.openWebSocket(`${origin.replace(/^http/, 'ws')}/chat?encoding=binary`)
    socket.binaryType = 'arraybuffer'
    const timer = setTimeout(() => socket.close(), CONNECT_TIMEOUT_MS)
    const conn: Connection = {
      transport: 'websocket',
      origin,
      send: (frame) => {
        if (socket.readyState === socket.OPEN) socket.send(encode(frame))
      },
      close: () => socket.close(),
      onFrame: () => {},
      onClose: () => {},
    }
    socket.onopen = () => {
      clearTimeout(timer)
      resolve(conn)
    }
    socket.onmessage = ({ data }) => {
      try {
        if (typeof data === 'string') throw new TypeError('the frame is not binary')
        conn.onFrame(decode(new Uint8Array(data as ArrayBuffer)))
      } catch {
        // A frame could not be decoded or handled. The error must be caught, because an uncaught
        // error would end a Node.js process. Stop handling frames and close the socket, because
        // later frames would advance the cursors past the one that failed.
        socket.onmessage = null
        socket.close()
      }
    }
    socket.onclose = (event) => {
      clearTimeout(timer)
      reject(new Error(`the connection was refused (${event.code})`))
      conn.onClose(event.code)
    }
  })
}
