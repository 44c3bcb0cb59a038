// The runs of hidden messages that a timeline has found, such as edits and reactions. Its window leaves
// them out and does not count them, so a run of any length costs two messages: its first and its last.

import type { Conversation, Message, SeqRange } from './records.js'
import { CHUNK_ROWS } from './tables.js'

/** A shorter run stays in the window, since each range that is left out costs a request to the storage. */
const RUN_MESSAGES_MIN = 8
/** The most chunks that one call reads in each direction to find the end of a run. */
const CHUNKS_MAX = 10

export interface RunSource {
  isHidden(message: Message): boolean
  /** Returns the next `CHUNK_ROWS` stored messages below `before`, newest first. */
  chunk(before: number): Promise<Message[]>
}

export class HiddenRuns {
  /** What the window leaves out, ascending. */
  skipped: SeqRange[] = []
  #delivered = 0
  #last = 0

  /** Returns the index of a message in the history without the skipped ones. A skipped one has that of the next. */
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

  /** Returns the `seq` that is `count` messages later, not counting skipped ones. */
  advance(seq: number, count: number): number {
    return this.seqAt(this.indexOf(seq) + count)
  }

  /** @internal Forgets the runs that a delivery may have decrypted, or all after a rewritten history. Returns whether there were any. */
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

  /** Forgets the runs outside a window, once there are more than `count`. */
  prune(count: number, from: number, until: number): void {
    if (this.skipped.length > count)
      this.skipped = this.skipped.filter(({ first, last }) => last + 1 >= from && first <= until)
  }

  /** Records the long runs among a window's ascending `messages`. Returns whether there were any. */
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

/** Follows a run from `seq` through the stored messages, and returns the furthest one that it reached. */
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
