// Limits on the text that the browser has to lay out.
//
// The layout time for one block element can grow with the square of its length. For example, 64 KiB
// of text that changes its direction or font at every character takes many seconds.

/**
 * The most UTF-16 code units in one block element. It is also how much of a text is shown until the
 * reader asks for more.
 */
export const BLOCK_LENGTH_MAX = 1_500
/** The length at which a preview is cut. It is more than fits in the preview's single line. */
export const PREVIEW_LENGTH_MAX = 200
/**
 * Matches a word of ASCII characters. Such a word is cheap to lay out and may be a link, so it is
 * not split. It gets a block of its own, which may be longer than the usual limit.
 */
const ASCII_WORD = /^[!-~]{1,8000}/
/**
 * The number of code units after a position that are needed to decide whether a character ends
 * there.
 */
const LOOKAHEAD = 2

const graphemes = new Intl.Segmenter()

/**
 * Returns the index at which the grapheme cluster that contains `index` starts. If that is the
 * text's first cluster, returns `index` instead of 0.
 */
function boundaryAt(text: string, index: number): number {
  return graphemes.segment(text.slice(0, index + LOOKAHEAD)).containing(index)?.index || index
}

/**
 * If a text has more than `length` code units, cuts it at a character boundary and appends an
 * ellipsis.
 */
export function shorten(text: string, length = PREVIEW_LENGTH_MAX): string {
  return text.length > length ? `${text.slice(0, boundaryAt(text, length))}…` : text
}

/**
 * Returns as much of the start of a text as fits in one block. The cut is made at the end of a line
 * if possible, or else at the end of a word.
 */
export function firstBlock(text: string): string {
  if (text.length <= BLOCK_LENGTH_MAX) return text
  const head = text.slice(0, BLOCK_LENGTH_MAX)
  const end = ['\n', ' ']
    .map((separator) => head.lastIndexOf(separator) + 1)
    .find((end) => end > BLOCK_LENGTH_MAX / 2)
  if (end) return head.slice(0, end)
  let wordStart = BLOCK_LENGTH_MAX
  while (ASCII_WORD.test(text.charAt(wordStart - 1))) wordStart -= 1
  return wordStart === 0 ? ASCII_WORD.exec(text)![0] : text.slice(0, boundaryAt(text, wordStart))
}

/** Splits a text into at least one part, each for a block element of its own. */
export function splitBlocks(text: string): string[] {
  const parts = []
  do {
    const part = firstBlock(text)
    parts.push(part)
    text = text.slice(part.length)
  } while (text)
  return parts
}
