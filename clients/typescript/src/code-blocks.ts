// Closes a Markdown code block that was left open because the text was cut off.

/** Three backticks that start a line, perhaps with the name of a language after them. */
const OPENING = /^( *)```[^`]*$/

/**
 * Adds the closing backticks if the text ends inside a code block, so that the block is still shown
 * as code.
 *
 * If the open block has no code yet, it is removed instead. Any other text is returned unchanged.
 */
export function closeCodeBlock(text: string): string {
  const lines = text.split('\n')
  let opening: number | undefined
  for (const [at, line] of lines.entries()) {
    if (opening === undefined) opening = OPENING.test(line) ? at : undefined
    else if (line.trimEnd().endsWith('```')) opening = undefined
  }
  if (opening === undefined) return text
  // The text may have been cut off in the middle of the closing backticks. Drop the last line if it
  // is blank or has only one or two backticks.
  if (/^`{0,2}$/.test(lines.at(-1)!.trim())) lines.pop()
  const hasCode = lines.slice(opening + 1).some((line) => line.trim())
  if (!hasCode) return lines.slice(0, opening).join('\n').trimEnd()
  return [...lines, `${OPENING.exec(lines[opening]!)![1]}\`\`\``].join('\n')
}
