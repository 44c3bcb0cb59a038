import { expect, test } from 'vitest'
import { renderedIndexes, shiftAt } from './visible-rows'

test('the rows near the viewport are rendered, and the focused one with its neighbours', () => {
  expect(renderedIndexes(3, { start: 0, end: 12 }, -1)).toEqual([0, 1, 2])
  expect(renderedIndexes(100_000, { start: 50, end: 51 }, 0)).toEqual([
    0, 1, 46, 47, 48, 49, 50, 51, 52, 53, 54,
  ])
  expect(renderedIndexes(100, { start: -30, end: -20 }, -1)).toEqual([])
})

test('the view follows the rows that stay, and not one that jumps to the top', () => {
  const before = [...'abcdefg']
  expect(shiftAt(2, before, [...'gabcdef'])).toBe(1)
  expect(shiftAt(2, before, [...'cabdefg'])).toBe(0)
  expect(shiftAt(2, before, [...'bcdefg'])).toBe(-1)
  expect(shiftAt(2, before, [...'xyz'])).toBe(0)
})
