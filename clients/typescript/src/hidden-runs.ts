// Keeps long runs of hidden messages from filling up a timeline. Hidden messages, such as edits and
// reactions, have a seq but are not displayed.
//
// A timeline loads a limited range of messages, called its window. This module records the runs of
// consecutive hidden messages that the timeline has found, and the window skips the inside of each
// run. So a run of any length takes up only two places in the window: its first message and its
// last.

import type { Conversation, Message, SeqRange } from './records.js'
import { CHUNK_ROWS } from './tables.js'

/**
 * The shortest run that the window skips. Skipping a shorter run is not worthwhile, since each
 * skipped range costs an extra request to the storage.
 */
const RUN_MESSAGES_MIN = 8
/**
 * The maximum number of chunks of stored messages that one call reads in each direction, to find
 * where a run of hidden messages ends.
 */
const CHUNKS_MAX = 10

export interface RunSource {
  isHidden(message: Message): boolean
  /** Returns the next `CHUNK_ROWS` stored messages below `before`, newest first. */
  chunk(before: number): Promise<Message[]>
}

export class HiddenRuns {
  /** The ranges of messages that the window leaves out, in ascending order. */
  skipped: SeqRange[] = []
  #delivered = 0
  #last = 0

  /**
   * Returns the index of a message in the history, not counting skipped messages. A skipped message
   * has the index of the next one that is not skipped.
   */
  indexOf(seq: number): number {
    return this.skipped.reduce(
      (index, { first, last }) => index - Math.max(0, Math.min(seq, last + 1) - first),
      seq,
    )
  }

  /** The inverse of `indexOf`. */
  seqAt(index: number): number {
    return this.skipped.reduce(
      (seq, { first, last }) => (seq >= first ? seq + last - first + 1 : seq),
      index,
    )
  }

  /**
   * Returns the `seq` that lies `count` messages after `seq`. The messages that the window skips
   * inside a hidden run are not counted.
   */
  advance(seq: number, count: number): number {
    return this.seqAt(this.indexOf(seq) + count)
  }

  /**
   * @internal Forgets the runs that may be out of date. Returns whether any run was forgotten.
   *
   * A message is decrypted when the node delivers it, and decrypting it can change whether it is
   * hidden. So a run is forgotten if any of its messages has been delivered since the last call.
   * All runs are forgotten if the history was rewritten.
   */
  invalidate({ announced = 0, last }: Conversation): boolean {
    const count = this.skipped.length
    const from = this.#delivered
    if (announced < from || last < this.#last) this.skipped = []
    else if (announced > from)
      this.skipped = this.skipped.filter((range) => range.last <= from || range.first > announced)
    this.#delivered = announced
    this.#last = last
    return this.skipped.length < count
  }

  /**
   * If more than `count` runs are recorded, forgets those outside the window that `from` and
   * `until` delimit.
   */
  prune(count: number, from: number, until: number): void {
    if (this.skipped.length > count)
      this.skipped = this.skipped.filter(({ first, last }) => last + 1 >= from && first <= until)
  }

  /**
   * Records the long runs of hidden messages in `messages`, which are a window's messages in
   * ascending order. Returns whether it found any.
   */
  async collect(messages: Message[], source: RunSource): Promise<boolean> {
    const runs: (SeqRange & { count: number })[] = []
    for (const { seq } of messages.filter((message) => source.isHidden(message))) {
      const run = runs.at(-1)
      if (run && this.advance(run.last, 1) === seq)
        Object.assign(run, { last: seq, count: run.count + 1 })
      else runs.push({ first: seq, last: seq, count: 1 })
    }
    const long = runs.filter(({ count }) => count >= RUN_MESSAGES_MIN)
    for (const run of long) {
      const first =
        run.first === messages[0]?.seq ? await findEnd(source, run.first, -1) : run.first
      const last = run.last === messages.at(-1)?.seq ? await findEnd(source, run.last, 1) : run.last
      this.#add(first + 1, last - 1)
    }
    return long.length > 0
  }

  #add(first: number, last: number): void {
    const before = this.skipped.filter((range) => range.last < first)
    const after = this.skipped.filter((range) => range.first > last)
    const merged = this.skipped.slice(before.length, this.skipped.length - after.length)
    this.skipped = [
      ...before,
      {
        first: Math.min(first, merged[0]?.first ?? first),
        last: Math.max(last, merged.at(-1)?.last ?? last),
      },
      ...after,
    ]
  }
}

/**
 * Follows a run of hidden messages from `seq` through the stored messages. Returns the seq of the
 * furthest message of the run that it reached.
 */
async function findEnd(source: RunSource, seq: number, direction: 1 | -1): Promise<number> {
  for (let chunks = 0; chunks < CHUNKS_MAX; chunks += 1) {
    const start = seq
    const chunk = await source.chunk(direction < 0 ? seq : seq + CHUNK_ROWS + 1)
    for (const message of direction < 0 ? chunk : chunk.toReversed())
      if (message.seq === seq + direction && source.isHidden(message)) seq = message.seq
    if (Math.abs(seq - start) < CHUNK_ROWS) break
  }
  return seq
}
