// Matching of conversation names. Messages are searched by the server.

/**
 * Compare with the English collation. It is Unicode's root collation, which treats every accented
 * letter as a variant of its base letter.
 */
const { compare } = new Intl.Collator('en', { sensitivity: 'base' })

/**
 * Removes differences between letters that a search should ignore but the collator does not, such
 * as the dotless i and the hamza on an alef.
 */
function fold(text: string): string {
  return text
    .normalize('NFKD')
    .replace(/\p{Script=Inherited}/gu, '')
    .toUpperCase()
}

function hasPrefix(folded: string, prefix: string): boolean {
  // U+FFFF sorts last, so this range holds the strings that start with the prefix (UTS #35, part 5).
  return compare(prefix, folded) <= 0 && compare(folded, `${prefix}\uffff`) < 0
}

/** Whether `text` starts with `query`, ignoring case, accents and Unicode form. */
export function startsWithText(text: string, query: string): boolean {
  return hasPrefix(fold(text), fold(query))
}

/** Whether `text` contains `query`, ignoring case, accents and Unicode form. */
export function containsText(text: string, query: string): boolean {
  const folded = fold(text)
  const prefix = fold(query)
  return (
    folded.includes(prefix) ||
    [...folded].some((_, at, chars) => hasPrefix(chars.slice(at).join(''), prefix))
  )
}
