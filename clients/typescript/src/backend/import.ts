// Cuts the input of an import into parts of bounded size, and keeps track of its line numbers.

import { invalid, SynodError } from '../errors.js'
import type { components, paths } from '../generated/openapi.js'
import { isWellFormed, toJson } from '../json.js'
import { asBytes } from './body.js'

/**
 * One line of an import. It describes a user, a group, a change of a group's members, or a message.
 */
export type ImportLine = components['schemas']['ImportLine']
/**
 * The input of an import. Each item is either one line, as an object or as JSON text, or the next
 * chunk of bytes of a JSON Lines file.
 */
export type ImportSource =
  Iterable<ImportLine | string | Uint8Array> | AsyncIterable<ImportLine | string | Uint8Array>

type PartResult = paths['/v1/admin/import']['post']['responses'][200]['content']['application/json']
/**
 * The outcome of an import. `added` and `removed` count memberships. Line numbers refer to the
 * whole input, and start at 1.
 */
export type ImportResult = Required<PartResult>

/**
 * A part ends when it reaches the limit on lines or on bytes. The cluster stores a part of this
 * size well within a request's timeout.
 */
const PART_LINES_MAX = 1_000
const PART_BYTES_MAX = 256 << 10
/**
 * The cluster's limit on the size of a line. A longer line is truncated at this limit, and the
 * cluster then refuses it.
 */
const LINE_BYTES_MAX = 448 << 10
const NEWLINE = 0x0a
const CHANGED_LINES_MAX = 1_000
const NO_COUNTS = {
  users: 0,
  groups: 0,
  messages: 0,
  suspended: 0,
  added: 0,
  removed: 0,
  skipped: 0,
  changed: 0,
}

export function emptyResult(): ImportResult {
  return { ...NO_COUNTS, changedLines: [] }
}

/**
 * Adds the result of one part to `total`. `linesBefore` is the number of input lines before that
 * part.
 */
export function addPart(total: ImportResult, part: PartResult, linesBefore: number): void {
  for (const key of Object.keys(NO_COUNTS) as (keyof typeof NO_COUNTS)[])
    total[key] += part[key] ?? 0
  const remaining = CHANGED_LINES_MAX - total.changedLines.length
  for (const changed of part.changedLines?.slice(0, remaining) ?? [])
    total.changedLines.push({ ...changed, line: linesBefore + changed.line })
}

/** Returns a copy of the error that reports `line`, which is a line number in the whole input. */
export function atLine({ problem }: SynodError, line: number): SynodError {
  return new SynodError({
    ...problem,
    code: 'invalid_line',
    line,
    expected: line,
    detail: `Line ${line}: ${problem.detail}`,
  })
}

function encodeLine(item: unknown): Uint8Array {
  const text = typeof item === 'string' ? item.replace(/\n$/, '') : toJson('line', item)
  if (text === undefined || text.includes('\n') || !isWellFormed(text))
    throw invalid('line', 'must be an object, or one line of Unicode text')
  return new TextEncoder().encode(`${text}\n`)
}

/**
 * Yields consecutive parts of whole lines. If an item is not a valid line, it yields the lines
 * before that item and then throws.
 */
export async function* importParts(
  source: ImportSource,
): AsyncGenerator<{ body: Blob; lines: number }, void> {
  if (typeof source === 'string')
    throw invalid('lines', 'must be an iterable of lines, not one string')
  let pieces: Uint8Array<ArrayBuffer>[] = []
  let partBytes = 0
  let partLines = 0
  let lineBytes = 0
  let totalLines = 0
  const take = () => {
    const part = { body: new Blob(pieces), lines: partLines + (lineBytes > 0 ? 1 : 0) }
    pieces = []
    partBytes = 0
    partLines = 0
    lineBytes = 0
    return part
  }
  for await (const item of asBytes(source) ? [source] : source) {
    let bytes: Uint8Array
    try {
      bytes = asBytes(item) ?? encodeLine(item)
    } catch (error) {
      if (partBytes > 0) yield take()
      throw atLine(
        error instanceof SynodError ? error : invalid('line', 'must be a JSON object'),
        totalLines + 1,
      )
    }
    for (let from = 0, to; from < bytes.length; from = to) {
      to = Math.min(bytes.indexOf(NEWLINE, from) + 1 || bytes.length, from + LINE_BYTES_MAX + 1)
      pieces.push(bytes.slice(from, to))
      partBytes += to - from
      lineBytes += to - from
      if (bytes[to - 1] === NEWLINE) {
        partLines += 1
        totalLines += 1
        lineBytes = 0
      }
      const isFull = lineBytes === 0 && (partLines >= PART_LINES_MAX || partBytes >= PART_BYTES_MAX)
      if (isFull || lineBytes > LINE_BYTES_MAX) yield take()
    }
  }
  if (partBytes > 0) yield take()
}
