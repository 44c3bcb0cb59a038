// Seeded random choices for fuzz targets.

/** Byte values at the boundaries where a length, a varint or a flag changes its meaning. */
const BOUNDARY_BYTES = [0, 1, 2, 0x3f, 0x40, 0x7f, 0x80, 0xbf, 0xc0, 0xff]

/**
 * A seeded random number generator. It passes a counter through the finalizer of MurmurHash3, so
 * that adjacent seeds give unrelated sequences.
 */
export class Random {
  #state: number

  constructor(seed: number) {
    this.#state = seed
  }

  /** Returns an integer from 0 to `limit - 1`. */
  below(limit: number): number {
    this.#state = (this.#state + 0x9e3779b9) | 0
    let bits = Math.imul(this.#state ^ (this.#state >>> 16), 0x85ebca6b)
    bits = Math.imul(bits ^ (bits >>> 13), 0xc2b2ae35)
    return Math.floor((((bits ^ (bits >>> 16)) >>> 0) / 2 ** 32) * limit)
  }

  oneIn(count: number): boolean {
    return this.below(count) === 0
  }

  pick<T>(choices: readonly T[]): T {
    return choices[this.below(choices.length)]!
  }

  bytes(length: number): Uint8Array<ArrayBuffer> {
    return Uint8Array.from({ length }, () => this.below(256))
  }

  /**
   * Returns a copy of `original` with one to four edits. Each edit replaces a byte, or inserts,
   * removes or repeats a few bytes.
   */
  mutate(original: Uint8Array): Uint8Array<ArrayBuffer> {
    let bytes = Buffer.from(original)
    for (let edits = 1 + this.below(4); edits > 0; edits--) {
      const at = this.below(bytes.length)
      const length = 1 + this.below(32)
      const splice = (removed: number, added: Uint8Array[]) =>
        Buffer.concat([bytes.subarray(0, at), ...added, bytes.subarray(at + removed)])
      bytes = this.pick([
        () => splice(1, [Uint8Array.of(this.pick(BOUNDARY_BYTES))]),
        () => splice(1, [Uint8Array.of((bytes[at] ?? 0) ^ (1 << this.below(8)))]),
        () => splice(1, [this.bytes(1)]),
        () => splice(0, [this.bytes(length)]),
        () => splice(length, []),
        () => splice(0, Array(2 ** this.below(12)).fill(bytes.subarray(at, at + length))),
      ])()
    }
    return new Uint8Array(bytes)
  }
}
