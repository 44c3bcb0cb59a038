// Bounds on the text that the browser lays out. The time for one block can grow with the square of
// its length: 64 KiB that changes its direction or font at every character takes many seconds.

/** UTF-16 code units in one block element, and in what is shown of a text until the reader asks for more. */
export const BLOCK_LENGTH_MAX = 1_500
/** More than one line of a preview can show. */
export const PREVIEW_LENGTH_MAX = 200
/** It is cheap and may be a link, so it can have a longer block to itself. */
const ASCII_WORD = /^[!-~]{1,8000}/
/** Code units after a position that decide whether a character ends there. */
const LOOKAHEAD = 2

const graphemes = new Intl.Segmenter()

/** Returns the start of the character at `index`, or `index` if that is the first character. */
function boundaryAt(text: string, index: number): number {
  return graphemes.segment(text.slice(0, index + LOOKAHEAD)).containing(index)?.index || index
}

/** Cuts a text that has more than `length` code units between two characters, and appends an ellipsis. */
export function shorten(text: string, length = PREVIEW_LENGTH_MAX): string {
  return text.length > length ? `${text.slice(0, boundaryAt(text, length))}…` : text
}

/** Returns the start of a text that fits one block. If it can, it ends after a line, or else after a word. */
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
