// Shares the time for decryption between senders, so that a flood of expensive MLS messages delays
// only the conversations that it is sent to (decision 90).
//
// The frames of each conversation stay in order. Frames that wait here are neither stored nor
// confirmed, so the node delivers them again on the next connection. Frames that were dropped
// because the queue was full are recovered in the same way.

import type { ConversationId } from '../ids.js'
import type { EncryptedPayload, Message } from '../records.js'
import { monotonicNow } from '../runtime.js'
import type { ServerFrame } from '../wire.js'

/**
 * How much decryption time one sender's messages may take in a batch. A message whose decryption
 * has begun is finished even if that takes longer.
 */
export const TURN_MS = 200
/**
 * The queue's memory budget.
 *
 * A sender can always have one frame in the queue. A further frame is accepted only if the size of
 * that sender's queued frames is less than the part of the budget that is still free.
 */
export const QUEUE_BYTES_MAX = 64 << 20
/** Estimated memory of a decoded frame, apart from its content. */
const FRAME_OVERHEAD_BYTES = 1024

type Decrypt = (frame: ServerFrame) => Promise<ServerFrame>

/**
 * A frame with one message or change. `sender` is empty if the frame is a notice from the node
 * itself.
 */
interface WaitingFrame {
  sender: string
  frame: ServerFrame
  bytes: number
}

export class DecryptionQueue {
  /** The waiting frames of each conversation. No list in the map is empty. */
  readonly #waiting = new Map<ConversationId, WaitingFrame[]>()
  /**
   * The conversations in which a frame was dropped because the queue was full, each with the sender
   * of that frame. They accept no more frames on this connection.
   */
  readonly #overflowed = new Map<ConversationId, string>()
  readonly #bytesBySender = new Map<string, number>()
  #bytes = 0
  /**
   * The milliseconds spent on decrypting each sender's messages. The count restarts whenever a
   * batch begins with an empty queue.
   */
  readonly #spent = new Map<string, number>()

  /**
   * `onDelayed` is called with the first message of a conversation that has to wait in the queue.
   *
   * While `canDecrypt` returns false, every encrypted message has to wait, and the caller must not
   * call `takeTurn`.
   */
  constructor(
    private readonly onDelayed: (message: Message) => void,
    private readonly now = monotonicNow,
    private readonly canDecrypt = () => true,
  ) {}

  get isEmpty(): boolean {
    return this.#waiting.size === 0
  }
  has(conversation: ConversationId): boolean {
    return this.#waiting.has(conversation) || this.#overflowed.has(conversation)
  }
  /** Returns the conversations for which `has` is true. */
  conversations(): ConversationId[] {
    return [...new Set([...this.#waiting.keys(), ...this.#overflowed.keys()])]
  }
  beginBatch(): void {
    if (this.isEmpty) this.#spent.clear()
  }

  /**
   * Whether the client must reconnect to recover frames that were dropped because the queue was
   * full. The node only delivers them again on a new connection.
   *
   * This becomes true once a conversation with a dropped frame has no frames left in the queue, and
   * neither has the sender of that frame.
   */
  get needsRedelivery(): boolean {
    return [...this.#overflowed].some(
      ([conversation, sender]) =>
        !this.#waiting.has(conversation) && !this.#bytesBySender.has(sender),
    )
  }

  /**
   * Discards all queued frames of the current connection. After this call, the caller must not pass
   * any more frames of that connection to `admit`.
   */
  clear(): void {
    this.#waiting.clear()
    this.#overflowed.clear()
    this.#bytesBySender.clear()
    this.#bytes = 0
  }

  /**
   * Handles an incoming frame. Queues those of its messages and changes that have to wait, and
   * returns a decrypted frame with the ones that do not.
   */
  async admit(frame: ServerFrame, decrypt: Decrypt): Promise<ServerFrame> {
    switch (frame.type) {
      case 'deliver':
        return { ...frame, messages: await this.#admitMessages(frame.messages, decrypt) }
      case 'changes':
        for (const change of frame.changes) {
          if (this.has(change.conversation))
            this.#append(change.conversation, change.by, { ...frame, changes: [change] })
        }
        return decrypt({
          ...frame,
          changes: frame.changes.filter((change) => !this.has(change.conversation)),
        })
      case 'left':
      case 'status':
        if (!this.has(frame.conversation)) return decrypt(frame)
        this.#append(frame.conversation, '', frame)
        return { type: 'other' }
      default:
        return decrypt(frame)
    }
  }

  async #admitMessages(messages: Message[], decrypt: Decrypt): Promise<Message[]> {
    const admitted: Message[] = []
    for (const message of messages) {
      const { conversation, sender, sealed } = message
      const mustWait = sealed && (!this.canDecrypt() || this.#spentOn(sender) >= TURN_MS)
      if (this.has(conversation) || mustWait) {
        if (!this.has(conversation)) this.onDelayed(message)
        this.#append(conversation, sender, {
          type: 'deliver',
          messages: [sealed ? { ...message, sealed: copyPayload(sealed) } : message],
        })
        continue
      }
      const decrypted = await this.#charge(
        sender,
        { type: 'deliver', messages: [message] },
        decrypt,
      )
      if (decrypted.type === 'deliver') admitted.push(...decrypted.messages)
    }
    return admitted
  }

  /**
   * Decrypts waiting frames for one turn of about `TURN_MS`.
   *
   * The conversations are ordered by the sender of their next frame. The sender on whom the least
   * decryption time has been spent so far goes first.
   */
  async takeTurn(decrypt: Decrypt): Promise<ServerFrame[]> {
    const queues = [...this.#waiting].sort(
      ([, a], [, b]) => this.#spentOn(a[0]!.sender) - this.#spentOn(b[0]!.sender),
    )
    const taken: ServerFrame[] = []
    const end = this.now() + TURN_MS
    for (const [conversation, frames] of queues) {
      for (let next = frames.shift(); next; next = frames.shift()) {
        const { sender, frame, bytes } = next
        this.#addBytes(sender, -bytes)
        if (frames.length === 0) this.#waiting.delete(conversation)
        const decrypted = await this.#charge(sender, frame, decrypt)
        const last = taken.at(-1)
        // Merge consecutive deliveries into one frame, so that they need only one confirmation.
        if (last?.type === 'deliver' && decrypted.type === 'deliver')
          last.messages.push(...decrypted.messages)
        else taken.push(decrypted)
        if (this.now() >= end) return taken
      }
    }
    return taken
  }

  #append(conversation: ConversationId, sender: string, frame: ServerFrame): void {
    if (this.#overflowed.has(conversation)) return
    const held = this.#bytesBySender.get(sender)
    if (held !== undefined && held >= QUEUE_BYTES_MAX - this.#bytes) {
      this.#overflowed.set(conversation, sender)
      return
    }
    const bytes = FRAME_OVERHEAD_BYTES + sizeOf(frame)
    const frames = this.#waiting.get(conversation) ?? []
    frames.push({ sender, frame, bytes })
    this.#waiting.set(conversation, frames)
    this.#addBytes(sender, bytes)
  }

  #addBytes(sender: string, bytes: number): void {
    const held = (this.#bytesBySender.get(sender) ?? 0) + bytes
    if (held === 0) this.#bytesBySender.delete(sender)
    else this.#bytesBySender.set(sender, held)
    this.#bytes += bytes
  }

  #spentOn(sender: string): number {
    return this.#spent.get(sender) ?? 0
  }

  async #charge(sender: string, frame: ServerFrame, decrypt: Decrypt): Promise<ServerFrame> {
    const start = this.now()
    const decrypted = await decrypt(frame)
    this.#spent.set(sender, this.#spentOn(sender) + this.now() - start)
    return decrypted
  }
}

/**
 * Copies the bytes of a payload. The decoded byte arrays are views into the received frame, so
 * queueing them would keep that whole frame in memory.
 */
function copyPayload({ epoch, message, handshake }: EncryptedPayload): EncryptedPayload {
  if (!handshake) return { epoch, ...(message && { message: message.slice() }) }
  const { commit, welcome, groupInfo, change } = handshake
  return {
    epoch,
    handshake: {
      commit: commit.slice(),
      welcome: welcome.slice(),
      groupInfo: groupInfo.slice(),
      change,
    },
  }
}

/** Estimates the bytes of a value from the lengths of its keys, strings and byte arrays. */
function sizeOf(value: unknown): number {
  if (typeof value === 'string' || value instanceof Uint8Array) return value.length
  if (typeof value !== 'object' || value === null) return 0
  return Object.entries(value).reduce((sum, [key, child]) => sum + key.length + sizeOf(child), 0)
}
