// Streams a message, such as a language model's answer, to the other members while it is being
// written.
//
// The text so far is shown as a partial message (a "partial"). `Client.stream` then sends the
// complete text as an ordinary message.

import { closeCodeBlock } from './code-blocks.js'
import { invalid } from './errors.js'

/** Minimum interval between the partials of one answer. */
const PARTIAL_INTERVAL_MS = 100

/**
 * A piece of an answer. The client libraries of many language models also yield pieces without
 * text, which are skipped.
 */
type Chunk = string | null | undefined
/** The pieces of an answer, in order. */
export type Chunks = AsyncIterable<Chunk> | Iterable<Chunk>

/**
 * Receives the text of an unfinished answer.
 *
 * Neither method rejects. A lost call does no lasting harm, because the next partial, the final
 * message or the expiry of the partial corrects what readers see.
 */
export interface PartialSink {
  /** Shows the whole text so far. Returns false if the conversation allows no partials. */
  show(text: string): Promise<boolean>
  withdraw(): Promise<void>
}

export class StreamedAnswer {
  readonly #ended = new AbortController()
  #text = ''
  #posted = ''
  #wasShown = false
  #posting: Promise<void> | undefined
  /** Ends the wait for the next chunk. */
  #interrupt = () => {}

  constructor(private readonly sink: PartialSink) {}

  /**
   * Reads the chunks, and returns the whole text once they end. After `stop`, returns the text so
   * far. If the source of the chunks throws, this rejects with that error.
   */
  async collect(source: Chunks | ((signal: AbortSignal) => Chunks)): Promise<string> {
    const { signal } = this.#ended
    const chunks = (async function* () {
      yield* typeof source === 'function' ? source(signal) : source
    })()
    try {
      while (!signal.aborted) {
        const next = await new Promise<IteratorResult<Chunk> | void>((resolve, reject) => {
          this.#interrupt = resolve
          chunks.next().then(resolve, reject)
        })
        if (!next || next.done) break
        const chunk = next.value ?? ''
        if (typeof chunk !== 'string') throw invalid('chunks', 'must yield strings')
        this.#text += chunk
        this.#posting ??= this.#post().finally(() => {
          this.#posting = undefined
        })
      }
      return signal.aborted ? closeCodeBlock(this.#text) || this.#text : this.#text
    } finally {
      this.#ended.abort()
      // Ask the generator to end, but do not wait for it. If it is waiting for its language model,
      // it only ends when it next yields.
      chunks.return().catch(() => {})
    }
  }

  /** Ends the answer at the text so far, because a reader has asked for that. */
  stop(): void {
    if (!this.#text) return
    this.#interrupt()
    this.#ended.abort()
  }

  /** Removes the unfinished answer from the readers' screens. */
  async withdraw(): Promise<void> {
    // Before withdrawing the answer, wait for any partial that is still being posted. If it arrived
    // after the withdrawal, it would make the answer reappear.
    await this.#posting
    if (this.#wasShown) await this.sink.withdraw()
  }

  async #post(): Promise<void> {
    while (!this.#ended.signal.aborted && this.#posted !== this.#text) {
      this.#posted = this.#text
      if (await this.sink.show(this.#posted)) this.#wasShown = true
      await new Promise((resolve) => setTimeout(resolve, PARTIAL_INTERVAL_MS))
    }
  }
}
