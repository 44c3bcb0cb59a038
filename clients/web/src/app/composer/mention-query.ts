// Finds the mention that is being typed.

/** An `@` at the start of a word, and what follows it up to the caret. */
const TYPED_MENTION = /(?<![A-Za-z0-9@/])@([^\s@]*)$/
const QUERY_LENGTH_MAX = 255

/** Returns the index of the `@` before `caret` and the text between them; undefined if no mention is being typed. */
export function mentionQuery(
  text: string,
  caret: number,
): { start: number; query: string } | undefined {
  const query = TYPED_MENTION.exec(
    text.slice(Math.max(0, caret - QUERY_LENGTH_MAX - 2), caret),
  )?.[1]
  return query === undefined || query.length > QUERY_LENGTH_MAX
    ? undefined
    : { start: caret - query.length - 1, query }
}
