// The arithmetic of a list that renders only its visible rows.

/** Rows rendered beyond each edge of the viewport, so that scrolling shows no blank. */
const OVERSCAN_ROWS = 4

/** The part of a list that is in view, in rows. It may lie partly or wholly outside the list. */
export interface RowRange {
  start: number
  end: number
}

/**
 * Returns the indexes to render, in order.
 *
 * The focused row (-1 for none) is always included, because scrolling would otherwise lose the
 * focus. Its neighbours are included too, because the Tab key moves to them.
 */
export function renderedIndexes(count: number, visible: RowRange, focused: number): number[] {
  const indexes = new Set(focused < 0 ? [] : [focused - 1, focused, focused + 1])
  for (let index = visible.start - OVERSCAN_ROWS; index < visible.end + OVERSCAN_ROWS; index += 1)
    indexes.add(index)
  return [...indexes].filter((index) => index >= 0 && index < count).sort((a, b) => a - b)
}

/**
 * Returns by how many rows the content at index `start` moved when the row keys changed from
 * `before` to `after`.
 *
 * It takes the median over three rows, because one of them may itself have jumped to the top of the
 * list.
 */
export function shiftAt(start: number, before: string[], after: string[]): number {
  const shifts = before
    .slice(start, start + 3)
    .flatMap((key, offset) => (after.includes(key) ? after.indexOf(key) - start - offset : []))
    .sort((a, b) => a - b)
  return shifts[Math.floor(shifts.length / 2)] ?? 0
}
