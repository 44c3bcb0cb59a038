// Colours source code with highlight.js. This module is large, so `CodeBlock` imports it only when it
// shows code that names its language.

import hljs from 'highlight.js/lib/common'

/** A piece of code. `scope` is highlight.js's name for its kind, such as `keyword`. */
export interface Token {
  text: string
  scope: string | undefined
}

/**
 * Code that exceeds these limits is not highlighted, because some grammars take time that is
 * quadratic or worse in the length of a word or a line.
 */
const WORD_TOO_LONG = /\w{100}/
const LINE_LENGTH_MAX = 400
const CODE_LENGTH_MAX = 6_000
/**
 * The share of the page's time that highlighting may use. Unused time accumulates up to
 * `SAVED_MS_MAX`. When the budget is used up, code stays plain.
 *
 * A limit on each block would not be enough, because a sender can send many messages.
 */
const TIME_SHARE = 0.1
const SAVED_MS_MAX = 400
/** The number of tokens is limited, because each one becomes a DOM element. */
const TOKENS_MAX = 3_000
/**
 * Matches a tag or a piece of text in highlight.js's output. The output has no markup other than
 * these `span` tags.
 */
const OUTPUT_PART = /<span class="(?:hljs-)?([\w-]*)[^>]*>|<\/span>|[^<]+/g
const ENTITIES: Record<string, string> = { amp: '&', lt: '<', gt: '>', quot: '"', '#x27': "'" }

const budget = { ms: SAVED_MS_MAX, at: performance.now() }

/**
 * Runs `work` and subtracts its time from the budget. If the budget is used up, returns undefined
 * without running `work`.
 */
function withinBudget<T>(work: () => T): T | undefined {
  const start = performance.now()
  budget.ms = Math.min(SAVED_MS_MAX, budget.ms + (start - budget.at) * TIME_SHARE)
  const result = budget.ms > 0 ? work() : undefined
  budget.at = performance.now()
  budget.ms -= budget.at - start
  return result
}

/**
 * Splits `code` into highlighted tokens. Returns undefined if the language is unknown or the code
 * is too large.
 *
 * Concatenating the tokens' texts gives `code`. The tokens are rendered as text nodes, so nothing
 * that a sender wrote is ever parsed as HTML.
 */
export function highlight(code: string, language: string): Token[] | undefined {
  const isSmall =
    code.length <= CODE_LENGTH_MAX &&
    !WORD_TOO_LONG.test(code) &&
    code.split('\n').every(({ length }) => length <= LINE_LENGTH_MAX)
  if (!isSmall || !hljs.getLanguage(language)) return undefined
  const html = withinBudget(() => hljs.highlight(code, { language }).value)
  if (html === undefined) return undefined
  const tokens: Token[] = []
  const scopes: string[] = []
  for (const [part, scope] of html.matchAll(OUTPUT_PART)) {
    if (scope !== undefined) scopes.push(scope)
    else if (part === '</span>') scopes.pop()
    else {
      const text = part.replace(/&([#\w]+);/g, (entity, name: string) => ENTITIES[name] ?? entity)
      tokens.push({ text, scope: scopes.at(-1) })
    }
  }
  return tokens.length <= TOKENS_MAX ? tokens : undefined
}

/**
 * Groups tokens by `parts`, splitting a token if needed. The tokens and the parts must be two ways
 * of dividing the same code.
 */
export function splitTokens(tokens: Token[], parts: string[]): Token[][] {
  const rest = tokens.toReversed()
  return parts.map(({ length }) => {
    const own: Token[] = []
    while (length > 0 && rest.length > 0) {
      const { text, scope } = rest.pop()!
      own.push({ text: text.slice(0, length), scope })
      if (text.length > length) rest.push({ text: text.slice(length), scope })
      length -= text.length
    }
    return own
  })
}
