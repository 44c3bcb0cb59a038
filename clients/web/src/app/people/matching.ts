// Matching of typed text against people that the page already knows.

import { containsText, startsWithText } from '../sidebar/search'

/** Scripts that are written without spaces between words, so a word may start at any character. */
const UNSPACED =
  /[\p{sc=Han}\p{sc=Hiragana}\p{sc=Katakana}\p{sc=Hangul}\p{sc=Thai}\p{sc=Lao}\p{sc=Khmer}\p{sc=Myanmar}]/u
const WORD_START = new RegExp(`^.|(?<=[^\\p{L}\\p{N}\\p{M}]|${UNSPACED.source})\\S`, 'gu')

function startsWord(name: string, prefix: string): boolean {
  if (UNSPACED.test(prefix)) return containsText(name.replace(/\s/g, ''), prefix)
  return [...name.matchAll(WORD_START)].some(({ index }) =>
    startsWithText(name.slice(index), prefix),
  )
}

/**
 * Returns the users who match `query`, ignoring case and accents.
 *
 * A user matches if their id starts with `query`, or if every word of `query` is the start of some
 * word in their name. Matches of the id come first, since anyone can choose any name.
 */
export function matchPeople(
  users: string[],
  query: string,
  nameOf: (user: string) => string,
): string[] {
  const prefixes = query.split(/\s+/)
  const rank = (user: string) => {
    if (user === query) return 0
    if (startsWithText(user, query)) return 1
    const name = nameOf(user)
    return prefixes.every((prefix) => startsWord(name, prefix)) ? 2 : -1
  }
  return users
    .map((user) => ({ user, rank: rank(user) }))
    .filter(({ rank }) => rank >= 0)
    .sort((a, b) => a.rank - b.rank)
    .map(({ user }) => user)
}
