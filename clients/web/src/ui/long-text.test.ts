import { expect, test } from 'vitest'
import { BLOCK_LENGTH_MAX, shorten, splitBlocks } from './long-text'

test.each(['word ', 'a line\n', '漢', '🇩🇪', '👩🏽\u200d🚀', 'क्षि'])(
  'blocks lose nothing, and keep %j whole',
  (unit) => {
    const text = unit.repeat(5_000)
    const parts = splitBlocks(text)
    expect(parts.join('')).toBe(text)
    expect(
      parts.filter(({ length }) => length > BLOCK_LENGTH_MAX || length % unit.length > 0),
    ).toEqual([])
  },
)

test('a long link stays in one block', () => {
  const link = `https://example.org/${'a'.repeat(4_000)}`
  expect(splitBlocks(`א ${link} b`)).toEqual(['א ', link, ' b'])
})

test('a shortened text ends between two characters', () => {
  expect([6, 8].map((length) => shorten('🇩🇪🇫🇷', length))).toEqual(['🇩🇪…', '🇩🇪🇫🇷'])
})
