// Prepares the text of an answer that is still being written, so that it is already formatted as it
// will be when complete.
//
// A language model's output can stop anywhere: inside a code block, after the first `**`, or after
// a table's header but before the line of dashes that makes it a table.

import { closeCodeBlock } from '@synod/sdk'
import { BLOCK_LENGTH_MAX } from '../../ui/long-text'

/** A last line with only the start of a marker, such as `##`, `-` or two backticks. */
const BARE_MARKER = /^ {0,8}(?:#{1,6}|[-*>]{1,8}|\d{1,3}\.?|`{1,2})? ?$/
/** The start of `[text](address)`, at the end of a line. */
const OPEN_LINK = /\[([^[\]]{0,200})(?:\]|\]\([^\s)]*)?$/

/**
 * Closes any formatting that is still open at the end of the text, and leaves out trailing markup
 * that cannot be shown yet.
 */
export function completeMarkup(text: string): string {
  const closed = closeCodeBlock(text)
  if (closed !== text) return closed
  const lines = text.split('\n')
  if (BARE_MARKER.test(lines.at(-1)!)) lines.pop()
  // Hide a table at the end of the text until its first row of data has begun.
  const table = lines.findLastIndex((line) => !line.startsWith('|')) + 1
  if (lines.length - table < 3) lines.length = table
  const last = lines.pop() ?? ''
  const isLeftAlone = last.includes('```') || last.length > BLOCK_LENGTH_MAX
  return [...lines, isLeftAlone ? last : closeInline(last)].join('\n').trimEnd()
}

/** Turns `a **b` into `a **b**`, and likewise for code and other emphasis. */
function closeInline(line: string): string {
  const isOpen = (text: string, marker: string) => text.split(marker).length % 2 === 0
  const isInCode = isOpen(line, '`') && !line.endsWith('`')
  let closed = isInCode ? `${line}\`` : isOpen(line, '`') ? line.slice(0, -1) : line
  const outsideCode = () => closed.replace(/`[^`]*`/g, '')
  // Show only the text of an unfinished link. Also strip markers at the very end; they are added
  // back below if they close something.
  if (!closed.endsWith('`')) closed = closed.replace(OPEN_LINK, '$1').replace(/[*~]{1,3}$/, '')
  for (const marker of ['~~', '**'])
    if (isOpen(outsideCode(), marker)) closed = closed.trimEnd() + marker
  // A single star opens emphasis only at the start of a word, and not in `2 * 3`.
  const emphasis = outsideCode().replaceAll('**', '')
  return isOpen(emphasis, '*') && /(?:^|\s)\*[^\s*][^*]*$/.test(emphasis)
    ? `${closed.trimEnd()}*`
    : closed
}
