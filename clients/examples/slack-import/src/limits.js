// The cluster's limits (docs/guides/import.md), and the functions that fit text into them.

export const TEXT_BYTES_MAX = 65_536
export const ATTACHMENTS_MAX = 32
export const URI_BYTES_MAX = 1_024
export const MENTIONS_MAX = 64
export const REACTIONS_MAX = 256
export const REACTION_BYTES_MAX = 64
export const LINE_MEMBERS_MAX = 1_000
export const NAME_BYTES_MAX = 256
const GRAPHEME_CODE_POINTS_MAX = 32

const segmenter = new Intl.Segmenter()

/** Returns the longest start of `text` that has at most `bytes` in UTF-8, and ends between characters. */
export function truncate(text, bytes) {
  if (Buffer.byteLength(text) <= bytes) return text
  const { read } = new TextEncoder().encodeInto(text, new Uint8Array(bytes))
  return text.slice(0, segmenter.segment(text.slice(0, read + 2)).containing(read).index || read)
}

/**
 * Replaces lone surrogates. Also breaks up any grapheme cluster that has too many code points, by
 * inserting zero-width spaces.
 */
export function validText(text) {
  // Segmenting is slow, so only segment long runs of non-ASCII text. A character with too many code
  // points always contains such a run.
  return text.toWellFormed().replace(/\p{ASCII}?(?:\P{ASCII}{16,}\p{ASCII}?)+/gu, (run) => {
    let valid = ''
    for (const { segment } of segmenter.segment(run)) {
      const isTooLong = [...segment].length > GRAPHEME_CODE_POINTS_MAX
      valid += isTooLong ? segment.match(/.{1,15}/gsu).join('\u200b') : segment
    }
    return valid
  })
}

/** Cuts a text into parts that fit a message, if possible after a line, a sentence or a word. */
export function splitText(text) {
  const parts = []
  let rest = text
  while (Buffer.byteLength(rest) > TEXT_BYTES_MAX) {
    const head = truncate(rest, TEXT_BYTES_MAX)
    const breaks = ['\n', '。', ' '].map((separator) => head.lastIndexOf(separator) + 1)
    const end = breaks.find((at) => at > head.length / 2) ?? head.length
    parts.push(rest.slice(0, end))
    rest = rest.slice(end)
  }
  return [...parts, rest]
}

/** Truncates `text` to at most `bytes` bytes. If anything is cut off, records that in `report`. */
export function fitText(text, bytes, report) {
  const whole = validText(text).normalize()
  const fitted = truncate(whole, bytes)
  if (fitted !== whole) report.lost('ends of names and topics that are too long', 1, fitted)
  return fitted
}

/** Cuts a list into lists of at most `size` items. */
export function chunks(items, size) {
  const length = Math.ceil(items.length / size)
  return Array.from({ length }, (_, at) => items.slice(at * size, (at + 1) * size))
}
