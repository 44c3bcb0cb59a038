import { expect, test } from 'vitest'
import { formatDay, formatShortDate, initial } from './format'
import { splitLinks } from './message/links'

test.each([
  ['', 'https://en.wikipedia.org/wiki/Raft_(algorithm)', ''],
  ['(see ', 'https://example.org/a_(b_(c))', ').'],
  ['[text](', 'https://example.org/?a[]=1', ')s'],
  ['看', 'https://example.org/上海', '。好'],
  ['', 'https://example.org/a', '（日本語）'],
  ['“', 'https://example.org/a–b', '”'],
  ['', 'https://example.org/a', '؟'],
  ['', 'https://example.org/', '\u202egpj.exe'],
  ['', 'Https://example.org/😀', '...'],
  ['', 'http://[::1]/?next=https://example.org', ''],
])('link detection excludes the surrounding text: %s%s', (before, link, after) => {
  const parts = [{ text: before }, { text: link, href: link }, { text: after }]
  expect(splitLinks(before + link + after)).toEqual(parts.filter((part) => part.text))
})

test('an initial is a whole grapheme cluster', () => {
  expect(['🇩🇪 Berlin', '👩🏽‍💻 team', 'e\u0301cole', ''].map(initial)).toEqual([
    '🇩🇪',
    '👩🏽‍💻',
    'E\u0301',
    '',
  ])
})

test('a date of another year names its year', () => {
  const now = Date.UTC(2026, 5, 10)
  for (const format of [formatDay, formatShortDate]) {
    expect(format(Date.UTC(2019, 5, 10), now)).toContain('2019')
    expect(format(Date.UTC(2026, 2, 10), now)).not.toContain('2026')
  }
})

test('a device whose clock is behind shows plain dates', () => {
  const at = Date.UTC(2026, 5, 10)
  const skew = 400 * 86_400_000
  for (const format of [formatDay, formatShortDate])
    expect(format(at, at - skew)).toBe(format(at, at + skew))
})
