// Matching of typed text against people that the page already knows.

const fold = (text: string) => text.normalize('NFKD').replace(/\p{M}/gu, '').toLowerCase()

/**
 * Returns the users whose id starts with `query`, or in whose name every word of `query` starts a word.
 * Case and accents are ignored. Matches of the id come first, since anyone can take any name.
 */
export function matchPeople(users: string[], query: string, nameOf: (user: string) => string): string[] {
  const folded = fold(query)
  const prefixes = folded.split(/\s+/)
  const rank = (user: string) => {
    if (user === query) return 0
    if (fold(user).startsWith(folded)) return 1
    const words = fold(nameOf(user)).split(/\s+/)
    return prefixes.every((prefix) => words.some((word) => word.startsWith(prefix))) ? 2 : -1
  }
  return users.map((user) => ({ user, rank: rank(user) })).filter(({ rank }) => rank >= 0).sort((a, b) => a.rank - b.rank).map(({ user }) => user)
}
