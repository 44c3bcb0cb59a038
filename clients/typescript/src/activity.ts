// Tracks who is typing and which answers are being streamed. Each entry expires unless its sender
// keeps refreshing it.

import type { ConversationId } from './ids.js'
import type { PartialMessage } from './types.js'

const TYPING_TTL_MS = 6_000
const PARTIAL_TTL_MS = 30_000
/** The most entries of each kind. Above this limit, the oldest entry expires early. */
const ENTRIES_MAX = 1_000
/**
 * The maximum number of streamed answers that a timeline shows. A limit is needed because one
 * sender can start any number of them.
 */
const TIMELINE_PARTIALS_MAX = 8

interface Typist {
  conversation: ConversationId
  user: string
}

class ExpiringMap<T> {
  readonly #entries = new Map<string, { value: T; timer: ReturnType<typeof setTimeout> }>()

  constructor(
    private readonly ttlMs: number,
    private readonly onExpired: (value: T) => void,
  ) {}

  values(): T[] {
    return [...this.#entries.values()].map(({ value }) => value)
  }

  /** Returns whether the key is new. */
  set(key: string, value: T): boolean {
    const known = this.#entries.get(key)
    clearTimeout(known?.timer)
    this.#entries.set(key, { value, timer: setTimeout(() => this.#expire(key), this.ttlMs) })
    if (this.#entries.size > ENTRIES_MAX) this.#expire(this.#entries.keys().next().value!)
    return !known
  }

  /** Returns whether the key was present. */
  delete(key: string): boolean {
    clearTimeout(this.#entries.get(key)?.timer)
    return this.#entries.delete(key)
  }

  clear(): void {
    for (const key of this.#entries.keys()) this.delete(key)
  }

  #expire(key: string): void {
    const { value } = this.#entries.get(key)!
    this.delete(key)
    this.onExpired(value)
  }
}

export class Activity {
  readonly #typists: ExpiringMap<Typist>
  readonly #partials: ExpiringMap<PartialMessage>

  constructor(
    private readonly onTyping: (event: Typist & { typing: boolean }) => void,
    onPartialExpired: () => void,
  ) {
    this.#typists = new ExpiringMap(TYPING_TTL_MS, (typist) =>
      onTyping({ ...typist, typing: false }),
    )
    this.#partials = new ExpiringMap(PARTIAL_TTL_MS, onPartialExpired)
  }

  typing(id: ConversationId): string[] {
    return this.#typists
      .values()
      .filter(({ conversation }) => conversation === id)
      .map(({ user }) => user)
  }
  partials(id: ConversationId): PartialMessage[] {
    return this.#partials
      .values()
      .filter(({ conversation }) => conversation === id)
      .slice(-TIMELINE_PARTIALS_MAX)
  }

  setTyping(conversation: ConversationId, user: string, typing: boolean): void {
    const key = `${conversation} ${user}`
    if (typing ? this.#typists.set(key, { conversation, user }) : this.#typists.delete(key))
      this.onTyping({ conversation, user, typing })
  }

  /**
   * Records the text so far of a streamed answer. An empty text removes the sender's partial
   * message.
   */
  setPartial(partial: PartialMessage): void {
    if (partial.text) this.#partials.set(partialKey(partial), partial)
    else this.#partials.delete(partialKey(partial))
  }

  /**
   * Handles a complete message: removes the partial message that it replaces, and its sender's
   * typing indicator.
   */
  onMessage(message: Omit<PartialMessage, 'text'>): void {
    this.#partials.delete(partialKey(message))
    this.setTyping(message.conversation, message.sender, false)
  }

  clear(): void {
    this.#typists.clear()
    this.#partials.clear()
  }
}

function partialKey({ conversation, sender, messageId }: Omit<PartialMessage, 'text'>): string {
  return `${conversation} ${sender} ${messageId}`
}
