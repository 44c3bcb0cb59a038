// Parses a message's text into a tree of blocks, which `MessageText` renders as elements.
//
// Blocks are recognised line by line. CommonMark's block rules would drop blank lines and indentation,
// renumber lists, and pull the line after a quote into it.

import { closeCodeBlock, limitGraphemes } from '@synod/sdk'
import { BLOCK_LENGTH_MAX, firstBlock, shorten, splitBlocks } from '../../ui/long-text'
import { parseInline, type Inline } from './inline-markup'
import { hiddenHost, splitLinks } from './links'

export type Block =
  | { kind: 'paragraph'; children: Inline[] }
  | { kind: 'heading'; level: number; children: Inline[] }
  | { kind: 'pre'; text: string; language: string | undefined }
  | { kind: 'rule' }
  /** The first row is the header, and all rows have a cell for each column. */
  | { kind: 'table'; alignments: Alignment[]; rows: Inline[][][] }
  | { kind: 'quote'; children: Block[] }
  /** The items of an ordered list have the `number` that was typed. */
  | { kind: 'list'; items: { number: number | undefined; children: Block[] }[] }

type Alignment = 'start' | 'center' | 'end'

/** `@all` mentions every member. */
export const EVERYONE = 'all'

const DEPTH_MAX = 3
const COLUMNS_MAX = 20
/**
 * How many non-ASCII code units of a streamed answer are shown at most. ASCII characters are quick
 * to lay out, so they do not count towards this limit.
 */
const STREAMED_NON_ASCII_MAX = 12_000
/**
 * Limits on the formatting in one message, which bound the parsing time and the number of elements.
 * Anything beyond a limit is shown as typed.
 */
const BUDGET = {
  lines: 1_000,
  markers: 1_000,
  links: 200,
  blocks: 300,
  fences: 30,
  mentions: 128,
  cells: 600,
}
const FENCE = '```'
const OPENING_FENCE = /^( {0,4})```([^`]*)$/
const HEADING = /^(#{1,6}) +(?=\S)/
const RULE = /^-{3,}$/
const QUOTE = /^>(?: |$)/
const ITEM = /^(?:[-*•]|([1-9]\d{0,2})\.) (?=\S)/
const ITEM_CONTINUATION = /^ {2,4}(?=.*\S)/

/** A block, and the index of the line after it. */
type Match = { block: Block; end: number } | undefined

function indexFrom(lines: string[], start: number, isEnd: (line: string) => boolean): number {
  let at = start
  while (at < lines.length && !isEnd(lines[at]!)) at += 1
  return at
}

/** Splits a line such as `| a | b |`. Returns undefined if it cannot be a row of a table. */
function cellsOf(line = ''): string[] | undefined {
  if (!line.includes('|') || line.length > BLOCK_LENGTH_MAX) return undefined
  return line
    .trim()
    .replace(/^\||(?<!\\)\|$/g, '')
    .split(/(?<!\\)\|/)
    .map((cell) => cell.trim().replaceAll('\\|', '|'))
}

/**
 * Finds the end of a list item whose continuation lines begin at `start`. Returns the index of the
 * first line that does not belong to the item.
 */
function endOfItem(lines: string[], start: number): number {
  let end = start
  let isInCode = false
  for (let at = start; at < lines.length; at += 1) {
    const line = lines[at]!
    // Blank lines need not end the item. One blank line may separate two parts of an item, and a
    // code block inside the item may have any number of them.
    if (!line.trim() && (isInCode || at === end)) continue
    if (!ITEM_CONTINUATION.test(line) && !(isInCode && line.startsWith('  '))) break
    if (line.trimStart().startsWith(FENCE)) isInCode = !isInCode
    end = at + 1
  }
  return end
}

class Parser {
  readonly #left = { ...BUDGET }

  constructor(private readonly mentions: readonly string[]) {}

  blocks(lines: string[], depth: number, isInList = false): Block[] {
    const blocks: Block[] = []
    let paragraphLength = 0
    /**
     * Appends a line to the last block if that is a paragraph and stays within `BLOCK_LENGTH_MAX`.
     * Otherwise starts a new paragraph.
     */
    const appendLine = (line: string, parse: (text: string) => Inline[]) => {
      for (const [index, part] of splitBlocks(line).entries()) {
        const last = blocks.at(-1)
        paragraphLength += 1 + part.length
        if (index === 0 && last?.kind === 'paragraph' && paragraphLength <= BLOCK_LENGTH_MAX) {
          append(last.children, [{ kind: 'text', text: '\n' }, ...parse(part)])
        } else {
          blocks.push({ kind: 'paragraph', children: append([], parse(part)) })
          paragraphLength = part.length
        }
      }
    }
    for (let at = 0; at < lines.length;) {
      if (!this.#spend('lines')) {
        appendLine(lines.slice(at).join('\n'), (text) => [{ kind: 'text', text }])
        break
      }
      const match =
        this.#pre(lines, at) ??
        this.#heading(lines, at) ??
        this.#rule(lines, at) ??
        this.#table(lines, at) ??
        (depth < DEPTH_MAX
          ? (this.#quote(lines, at, depth) ?? this.#list(lines, at, depth, isInList))
          : undefined)
      // These blocks have margins, which take the place of a blank line on either side.
      const hasMargins = match && ['heading', 'pre', 'rule', 'table'].includes(match.block.kind)
      if (hasMargins) dropBlankLine(blocks)
      if (match) blocks.push(match.block)
      else appendLine(lines[at]!, (text) => this.#line(text))
      at = match?.end ?? at + 1
      if (hasMargins && lines[at] === '') at += 1
    }
    return blocks
  }

  #spend(what: keyof typeof BUDGET, count = 1): boolean {
    if (count > this.#left[what]) return false
    this.#left[what] -= count
    return true
  }

  #line(text: string): Inline[] {
    const markers = text.match(/[*_~`@[]/g)?.length ?? 0
    const links = text.match(/https?:\/\/|(?<!\/)www\.|\w@\w/gi)?.length ?? 0
    if (markers + links === 0 || !this.#spend('links', links)) return [{ kind: 'text', text }]
    if (this.#spend('markers', markers)) {
      const nodes = parseInline(text, this.mentions)
      // Removing the formatting markers can join parts of the line into one overlong grapheme
      // cluster. If that happens, show the line unformatted.
      const shown = nodes.map((node) => toText(node, { nameOf: String })).join('')
      if (
        limitGraphemes(shown) === shown &&
        this.#spend('mentions', nodes.flatMap(mentionsOf).length)
      )
        return nodes
    }
    return splitLinks(text).map(({ text, href }) =>
      href ? { kind: 'link', text, href } : { kind: 'text', text },
    )
  }

  #pre(lines: string[], start: number): Match {
    const [, indent, head = ''] = OPENING_FENCE.exec(lines[start]!) ?? []
    if (indent === undefined || !this.#spend('fences')) return undefined
    const close = indexFrom(lines, start + 1, (line) => line.trimEnd().endsWith(FENCE))
    if (close === lines.length) return undefined
    const tail = lines[close]!.trimEnd().slice(0, -FENCE.length)
    const body = lines
      .slice(start + 1, close)
      .map((line) => (line.startsWith(indent) ? line.slice(indent.length) : line))
    const isLanguage = !tail.trim() && body.length > 0 && /^[\w+#-]{1,20}$/.test(head.trim())
    const text = [
      ...(head.trim() && !isLanguage ? [head] : []),
      ...body,
      ...(tail.trim() ? [tail] : []),
    ].join('\n')
    const language = isLanguage ? head.trim() : undefined
    return text.trim() ? { block: { kind: 'pre', text, language }, end: close + 1 } : undefined
  }

  #heading(lines: string[], start: number): Match {
    const line = lines[start]!
    const [marker, hashes = ''] = HEADING.exec(line) ?? []
    if (!marker || line.length > BLOCK_LENGTH_MAX || !this.#spend('blocks')) return undefined
    const children = append([], this.#line(line.slice(marker.length).trimEnd()))
    return { block: { kind: 'heading', level: hashes.length, children }, end: start + 1 }
  }

  /**
   * Parses a horizontal rule, which must follow a blank line. Dashes directly below a line of text
   * are meant as an underline, so they stay as typed.
   */
  #rule(lines: string[], start: number): Match {
    const isRule = lines[start - 1] === '' && RULE.test(lines[start]!) && this.#spend('blocks')
    return isRule ? { block: { kind: 'rule' }, end: start + 1 } : undefined
  }

  /**
   * Parses a table as in GitHub's Markdown, with at least two columns. Once the parser's budget of
   * cells is used up, the remaining rows are not made part of the table and stay as typed.
   */
  #table(lines: string[], start: number): Match {
    const header = cellsOf(lines[start])
    const dashes = header && cellsOf(lines[start + 1])
    if (!dashes?.every((cell) => /^:?-+:?$/.test(cell))) return undefined
    const columns = dashes.length
    if (columns !== header!.length || columns < 2 || columns > COLUMNS_MAX) return undefined
    const rows: Inline[][][] = []
    let end = start + 1
    for (let cells = header; cells && this.#spend('cells', columns); cells = cellsOf(lines[end])) {
      // A row's surplus cells are joined into the last column, so that no text is lost.
      const texts = [...cells.slice(0, columns - 1), cells.slice(columns - 1).join(' | ')]
      rows.push(dashes.map((_, column) => append([], this.#line(texts[column] ?? ''))))
      end += 1
    }
    const alignments = dashes.map((cell) =>
      !cell.endsWith(':') ? 'start' : cell.startsWith(':') ? 'center' : 'end',
    )
    return rows.length > 0 ? { block: { kind: 'table', alignments, rows }, end } : undefined
  }

  #quote(lines: string[], start: number, depth: number): Match {
    if (!/^> +\S/.test(lines[start]!) || !this.#spend('blocks')) return undefined
    const end = indexFrom(lines, start, (line) => !QUOTE.test(line))
    return {
      block: {
        kind: 'quote',
        children: this.blocks(
          lines.slice(start, end).map((line) => line.slice(2)),
          depth + 1,
        ),
      },
      end,
    }
  }

  /**
   * Parses a list. A single line, such as the German date "1. Mai" or "- me", counts as a list only
   * inside another list.
   */
  #list(lines: string[], start: number, depth: number, isInList: boolean): Match {
    const items: { number: number | undefined; lines: string[] }[] = []
    let end = start
    while (end < lines.length) {
      // A blank line may separate two items.
      const first = items.length > 0 && lines[end] === '' ? end + 1 : end
      const [marker, digits] = ITEM.exec(lines[first] ?? '') ?? []
      if (!marker || (items[0] && !items[0].number !== !digits) || !this.#spend('blocks')) break
      const next = endOfItem(lines, first + 1)
      const below = lines.slice(first + 1, next)
      const indent = ITEM_CONTINUATION.exec(below.find((line) => line.trim()) ?? '')?.[0] ?? ''
      const rest = below.map((line) =>
        line.startsWith(indent) ? line.slice(indent.length) : line.trimStart(),
      )
      items.push({
        number: digits ? Number(digits) : undefined,
        lines: [lines[first]!.slice(marker.length), ...rest],
      })
      end = next
    }
    if (items.length < (isInList ? 1 : 2)) return undefined
    return {
      block: {
        kind: 'list',
        items: items.map((item) => ({
          number: item.number,
          children: this.blocks(item.lines, depth + 1, true),
        })),
      },
      end,
    }
  }
}

/** Removes the blank line with which the last of the blocks ends, if it has one. */
function dropBlankLine(blocks: Block[]): void {
  const block = blocks.at(-1)
  const last = block?.kind === 'paragraph' ? block.children.at(-1) : undefined
  if (block?.kind !== 'paragraph' || last?.kind !== 'text') return
  if (block.children.length === 1 && !last.text) blocks.pop()
  else last.text = last.text.replace(/\n$/, '')
}

/** Appends nodes, and joins adjacent texts. */
function append(nodes: Inline[], more: Inline[]): Inline[] {
  for (const node of more) {
    const last = nodes.at(-1)
    if (node.kind === 'text' && last?.kind === 'text')
      nodes[nodes.length - 1] = { kind: 'text', text: last.text + node.text }
    else nodes.push(node)
  }
  return nodes
}

/** Parses a message's text. `@id` is a mention only for the users in `mentions`. */
export function parseMarkup(text: string, mentions: readonly string[] = []): Block[] {
  return new Parser(mentions).blocks(text.split('\n'), 0)
}

/**
 * Returns the part of a message that is shown until the reader asks for more. If the cut falls
 * inside a code block, the block is closed.
 */
export function excerpt(text: string, { isStreamed = false } = {}): string {
  const start = isStreamed ? streamedStart(text) : firstBlock(text)
  if (start === text) return text
  return closeCodeBlock(start.trimEnd())
}

/**
 * Returns the part of a streamed answer that is shown without the reader asking for more. It is
 * longer than the excerpt of an ordinary message, because the reader is waiting for the answer.
 */
function streamedStart(text: string): string {
  let start = ''
  let nonAscii = 0
  for (const part of splitBlocks(text)) {
    nonAscii += part.replace(/[\0-\x7f]+/g, '').length
    if (nonAscii > STREAMED_NON_ASCII_MAX) break
    start += part
  }
  return start
}

export interface UserNames {
  nameOf(userId: string): string
}

/**
 * Returns a link's text, followed by the host that it opens if the text hides that host.
 * `MessageText` does the same.
 *
 * Without the host, the start of an address such as `https://bank.com@evil.com` would mislead the
 * reader.
 */
function linkText(text: string, href: string): string {
  const host = URL.canParse(href) ? hiddenHost(text, href) : undefined
  return host ? `${text} (${host})` : text
}

function toText(node: Block | Inline, names: UserNames): string {
  const join = (nodes: (Block | Inline)[], separator: string) =>
    nodes.map((child) => toText(child, names)).join(separator)
  switch (node.kind) {
    case 'text':
    case 'code':
    case 'pre':
      return node.text
    case 'link':
      return linkText(node.text, node.href)
    case 'mention':
      return `@${names.nameOf(node.user)}`
    case 'rule':
      return '---'
    case 'table':
      return node.rows.map((row) => row.map((cell) => join(cell, '')).join(' · ')).join('\n')
    case 'quote':
      return `> ${join(node.children, '\n')}`
    case 'list':
      return node.items
        .map(({ number, children }) => `${number ? `${number}.` : '•'} ${join(children, '\n')}`)
        .join('\n')
    default:
      return join(node.children, '')
  }
}

/**
 * Returns the start of a message's text for a preview. Formatting is removed, and mentions show the
 * users' names.
 */
export function plainText(
  { text, mentions }: { text: string; mentions?: readonly string[] | undefined },
  names: UserNames,
): string {
  return shorten(
    parseMarkup(excerpt(text), mentions)
      .map((block) => toText(block, names))
      .join('\n'),
  )
}

/** Returns those of `members` whom the text mentions outside code, in order. */
export function mentionedIn(text: string, members: readonly string[]): string[] {
  return [...new Set(parseMarkup(text, members).flatMap(mentionsOf))]
}

/** Returns the normalised targets of the valid web links in the first part of a text, in order. */
export function linksIn(text: string): string[] {
  return parseMarkup(excerpt(text))
    .flatMap(leavesOf)
    .flatMap((node) =>
      node.kind === 'link' && /^http/i.test(node.href) && URL.canParse(node.href)
        ? new URL(node.href).href
        : [],
    )
}

function mentionsOf(node: Block | Inline): string[] {
  return leavesOf(node).flatMap((leaf) => (leaf.kind === 'mention' ? leaf.user : []))
}

function leavesOf(node: Block | Inline): (Block | Inline)[] {
  if (node.kind === 'table') return node.rows.flat(2).flatMap(leavesOf)
  if (node.kind === 'list') return node.items.flatMap(({ children }) => children.flatMap(leavesOf))
  return 'children' in node ? node.children.flatMap(leavesOf) : [node]
}
