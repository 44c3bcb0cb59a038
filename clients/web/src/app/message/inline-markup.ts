// Parses the formatting within one line of a message, with markdown-it's inline parser.
//
// Chat text is not written as Markdown, so the rules are stricter than CommonMark's: emphasis starts
// and ends only at the edge of a word, and there are no escapes, entities, HTML or images.

import MarkdownIt, { type StateInline, type Token } from 'markdown-it'
import { mentionAt } from '@synod/sdk'
import { addressStarts, leadingAddress, leadingLink } from './links'

export type Inline =
  | { kind: 'text' | 'code'; text: string }
  /** `href` starts with http(s) or mailto, but may not be a valid URL. */
  | { kind: 'link'; text: string; href: string }
  | { kind: 'mention'; user: string }
  | { kind: 'strong' | 'em' | 's'; children: Inline[] }

const DEPTH_MAX = 4
/** Scripts without spaces between words, or with particles that follow a word directly. */
const UNSPACED = String.raw`\p{scx=Han}\p{scx=Hiragana}\p{scx=Katakana}\p{scx=Hangul}\p{scx=Thai}，：；！？（）`
const BEFORE_OPENER = new RegExp(String.raw`^$|[\s*_~"'¿¡—\p{Ps}\p{Pi}${UNSPACED}]`, 'u')
const AFTER_CLOSER = new RegExp(
  String.raw`^$|[\s*_~"'…—\p{Pe}\p{Pf}\p{Pi}\p{Terminal_Punctuation}${UNSPACED}]`,
  'u',
)
const NEXT_MARKUP = /[*_~`@[]|https?:\/\/|$/gi
const LINK_START = /(?:\[([^[\]]{1,200})\]\()?(?=https?:\/\/)/iy

const parser = new MarkdownIt('zero').enable(['emphasis', 'strikethrough', 'backticks'])
parser.inline.State = class extends parser.inline.State {
  override scanDelims(start: number, canSplitWord: boolean) {
    const { can_open, can_close, length } = super.scanDelims(start, canSplitWord)
    // Recognises names that only look like emphasis, such as `__init__` and `*.txt`.
    const isName =
      (this.src[start] === '_' && length > 1) ||
      /^\.\w/.test(this.src.slice(start + length, start + length + 2))
    return {
      length,
      can_open: can_open && !isName && BEFORE_OPENER.test(this.src.charAt(start - 1)),
      can_close: can_close && !isName && AFTER_CLOSER.test(this.src.charAt(start + length)),
    }
  }
}
// The rules below can ignore markdown-it's `silent` argument, because only markdown-it's built-in
// link rule ever sets that argument.
parser.inline.ruler.at('text', textRule)
parser.inline.ruler.push('http_link', linkRule)
parser.inline.ruler.push('address', addressRule)
parser.inline.ruler.push('mention', mentionRule)

/** Consumes the text up to where another rule may match. */
function textRule(state: StateInline): boolean {
  NEXT_MARKUP.lastIndex = state.pos
  const nextAddress = (state.env.addressStarts as number[]).find((start) => start >= state.pos)
  const end = Math.min(NEXT_MARKUP.exec(state.src)!.index, nextAddress ?? Infinity)
  if (end === state.pos) return false
  state.pending += state.src.slice(state.pos, end)
  state.pos = end
  return true
}

/** Consumes a URL or `[text](URL)`. */
function linkRule(state: StateInline): boolean {
  LINK_START.lastIndex = state.pos
  const [prefix, label] = LINK_START.exec(state.src) ?? []
  if (prefix === undefined) return false
  const start = state.pos + prefix.length
  let href = leadingLink(state.src.slice(start))
  if (label && state.src[start + href.length] !== ')') return false
  if (!label) href = withoutClosers(href, state)
  const content =
    label
      ?.replace(/\p{Bidi_Control}/gu, '')
      .replace(/\s+/g, ' ')
      .trim() || href
  Object.assign(state.push('link', 'a', 0), { content, info: href })
  state.pos = start + href.length + (label ? 1 : 0)
  return true
}

/**
 * Removes from the end of a link the characters that close an open emphasis, such as the final `**`
 * in `**https://example.org**`.
 */
function withoutClosers(link: string, state: StateInline): string {
  const openers = new Set(state.delimiters.filter(({ open }) => open).map(({ marker }) => marker))
  let end = link.length
  while (openers.has(link.charCodeAt(end - 1))) end -= 1
  return leadingLink(link.slice(0, end))
}

/** Consumes `www.example.com` or an e-mail address. */
function addressRule(state: StateInline): boolean {
  if (!(state.env.addressStarts as number[]).includes(state.pos)) return false
  const address = leadingAddress(withoutClosers(leadingLink(state.src.slice(state.pos)), state))
  if (!address) return false
  Object.assign(state.push('link', 'a', 0), { content: address.text, info: address.href })
  state.pos += address.text.length
  return true
}

function mentionRule(state: StateInline): boolean {
  const user = mentionAt(state.src, state.pos, state.env.mentions as readonly string[])
  if (!user) return false
  state.push('mention', '', 0).content = user
  state.pos += 1 + user.length
  return true
}

function toLeaf({ type, content, info }: Token): Inline {
  if (type === 'link') return { kind: 'link', text: content, href: info }
  if (type === 'mention') return { kind: 'mention', user: content }
  return { kind: type === 'code_inline' ? 'code' : 'text', text: content }
}

/** Parses one line. `@id` is a mention only for the users in `mentions`. */
export function parseInline(line: string, mentions: readonly string[]): Inline[] {
  const tokens: Token[] = []
  parser.inline.parse(line, parser, { mentions, addressStarts: addressStarts(line) }, tokens)
  const stack: Inline[][] = [[]]
  for (const token of tokens) {
    if (token.nesting > 0) stack.push([])
    else if (token.nesting === 0) {
      if (token.content) stack.at(-1)!.push(toLeaf(token))
    } else {
      const children = stack.pop()!
      const marker: Inline = { kind: 'text', text: token.markup }
      const isEmoticon = children.every(
        (child) => child.kind === 'text' && /^[!-/:-@[-`{-~]*$/.test(child.text),
      ) // Such as *_*.
      if (isEmoticon || stack.length > DEPTH_MAX) stack.at(-1)!.push(marker, ...children, marker)
      else stack.at(-1)!.push({ kind: token.tag as 'strong' | 'em' | 's', children })
    }
  }
  return stack[0]!
}
