// Tests that highlighting changes no character of the code, and leaves large input alone.

import { beforeEach, expect, test, vi } from 'vitest'
import { highlight, splitTokens } from './highlighter'

const CODE = 'if (a < b && c > "d") return `<b>${\'&amp;\'}</b>` // </span>'

// Use a fake clock, so that the highlighter's time budget does not depend on how busy the machine
// is.
let now = performance.now()
beforeEach(() => void vi.spyOn(performance, 'now').mockImplementation(() => now))

test.each(['js', 'TypeScript', 'python', 'rust', 'html', 'sh'])('%s keeps the text', (language) => {
  const tokens = highlight(CODE, language)!
  expect(tokens.map(({ text }) => text).join('')).toBe(CODE)
  expect(tokens.some(({ scope }) => scope)).toBe(true)
})

test('an unknown language, a long line and long code stay plain', () => {
  expect(highlight('a', 'klingon')).toBeUndefined()
  expect(highlight('a', 'constructor')).toBeUndefined()
  expect(highlight('a'.repeat(401), 'js')).toBeUndefined()
  expect(highlight('a\n'.repeat(7_000), 'js')).toBeUndefined()
})

test('after slow code, nothing is highlighted until the page has had its share of the time', () => {
  vi.mocked(performance.now).mockImplementationOnce(() => (now += 1_000) - 1_000)
  expect(highlight('a', 'js')).toBeDefined()
  expect(highlight('a', 'js')).toBeUndefined()
  now += 10_000
  expect(highlight('a', 'js')).toBeDefined()
})

test('a token that spans two blocks is split', () => {
  const tokens = [
    { text: 'abc', scope: 'string' },
    { text: 'd', scope: undefined },
  ]
  expect(splitTokens(tokens, ['ab', 'cd'])).toEqual([
    [{ text: 'ab', scope: 'string' }],
    [{ text: 'c', scope: 'string' }, tokens[1]],
  ])
})
