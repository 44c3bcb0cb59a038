// Word matching for the search on the device.
//
// It follows the same rules as node/search/src/{folding,tokenizer}.rs. Where those use Unicode
// properties that JavaScript does not expose, this module uses explicit lists of scripts and
// accents.

/**
 * The last word of a query matches as a prefix only if it has at least this many characters. A
 * shorter one must match a whole word.
 */
const PREFIX_CHARS_MIN = 2

/** Accents, Hebrew, Arabic and Syriac vowel points, nuktas, the tatweel, and invisible characters. */
const IGNORED = new RegExp(
  // eslint-disable-next-line no-misleading-character-class -- Each mark is matched by itself.
  '[\\u0300-\\u036f\\u0483-\\u0487\\u0591-\\u05bd\\u05bf\\u05c1\\u05c2\\u05c4\\u05c5\\u05c7\\u0610-\\u061a\\u0640' +
    '\\u064b-\\u065f\\u0670\\u06d6-\\u06dc\\u06df-\\u06e4\\u0711\\u0730-\\u074a\\u093c\\u09bc\\u0a3c\\u0abc\\u0b3c\\u0c3c\\u0cbc' +
    '\\u1ab0-\\u1aff\\u1dc0-\\u1dff\\u20d0-\\u20ff\\ufe20-\\ufe2f\\p{Me}\\p{Default_Ignorable_Code_Point}]',
  'gu',
)
/**
 * Matches a run of more than 32 combining marks, so that the run can be cut short. Long runs must
 * be cut because normalizing a run takes quadratic time. Even a text with only short runs can get a
 * long one when its ignored characters are removed.
 */
const LONG_MARK_RUN = /(\p{M}{32})\p{M}+/gu
/**
 * Replacements for letters that have no Unicode decomposition, and for letters that people use
 * interchangeably.
 */
const VARIANTS: Record<string, string> = {
  ß: 'ss',
  æ: 'ae',
  œ: 'oe',
  ø: 'o',
  ł: 'l',
  đ: 'd',
  ð: 'd',
  þ: 'th',
  ħ: 'h',
  ŧ: 't',
  ŋ: 'n',
  ς: 'σ',
  '\u0671': '\u0627',
  '\u0649': '\u064a',
  '\u06cc': '\u064a',
  '\u06a9': '\u0643',
  '\u0629': '\u0647',
}
const VARIANT = new RegExp(`[${Object.keys(VARIANTS).join('')}]`, 'g')
/**
 * The scripts that are written without spaces between words. In these, each character is a token.
 */
const UNSPACED =
  [
    'Han',
    'Hiragana',
    'Katakana',
    'Bopomofo',
    'Hangul',
    'Yi',
    'Thai',
    'Lao',
    'Khmer',
    'Myanmar',
    'Javanese',
    'Balinese',
  ]
    .map((script) => `\\p{sc=${script}}`)
    .join('') + '\\u30fc'
const STARTS_UNSPACED = new RegExp(`^[${UNSPACED}]`, 'u')
const TOKEN = new RegExp(`[${UNSPACED}]\\p{M}*|[^${UNSPACED}]+`, 'gu')
/** The zero-width space and non-joiner, for which a reader may type either a space or nothing. */
const OPTIONAL_SPACE = /[\u200b\u200c]/g

const QUOTE = /["“”„«»＂]/
const SEPARATOR = /[^\p{Alphabetic}\p{N}\p{M}]/gu

/** Removes the differences that a search ignores. */
function normalize(text: string): string {
  if (/^[\0-\x7f]*$/.test(text)) return text.toLowerCase()
  // First put separators around symbols. A symbol such as ™ decomposes into letters, which must not
  // become part of the word next to it.
  return text
    .replace(/(?!\p{Alphabetic})\p{S}/gu, '\0$&\0')
    .normalize('NFKD')
    .replace(IGNORED, '')
    .toUpperCase()
    .toLowerCase()
    .replace(LONG_MARK_RUN, '$1')
    .normalize('NFC')
    .replace(VARIANT, (letter) => VARIANTS[letter]!)
    .replace(/[ァ-ヶ]/g, (katakana) => String.fromCharCode(katakana.charCodeAt(0) - 0x60))
}

/** Normalizes `text`, and turns each separator into a space. */
function fold(text: string): string {
  return normalize(text).replace(SEPARATOR, ' ')
}

/** Like `joinTokens`, but each punctuation mark and each run of spaces is a token too. */
function joinExactly(text: string): string {
  const parts = normalize(text)
    .trim()
    .replace(/\s+/g, ' ')
    .replace(/[‘’]/g, "'")
    .split(/([^\p{Alphabetic}\p{N}\p{M}])/u)
  return `\0${parts
    .flatMap((part) => part.match(TOKEN) ?? [])
    .filter((token) => token !== '\0')
    .join('\0')}\0`
}

/**
 * Returns the tokens of `folded` as one string, with a space before and after each token.
 *
 * Two words that are separated by a space in the text are normally separated by two spaces in the
 * result. The exception is a boundary between a script that uses spaces (such as Latin) and a
 * script that does not (such as Chinese). Such a boundary gets only one space.
 */
function joinTokens(folded: string): string {
  let joined = ' '
  let wasUnspaced: boolean | undefined
  for (const word of folded.split(' ')) {
    for (const [at, token] of (word.match(TOKEN) ?? []).entries()) {
      const isUnspaced = STARTS_UNSPACED.test(token)
      joined += at === 0 && isUnspaced === wasUnspaced ? ` ${token} ` : `${token} `
      wasUnspaced = isUnspaced
    }
  }
  return joined
}

/**
 * Returns a test for whether a text contains every word and quoted phrase of `query`; undefined if the
 * query has no word. The last word matches as a prefix, unless a separator follows it.
 */
export function parseQuery(query: string): ((text: string) => boolean) | undefined {
  const folded = fold(query)
  const words = folded.split(' ').filter(Boolean)
  const last = words.at(-1)?.match(TOKEN)?.at(-1)
  if (!last) return undefined
  const patterns = words.map(joinTokens)
  const isPrefix =
    !folded.endsWith(' ') && !STARTS_UNSPACED.test(last) && [...last].length >= PREFIX_CHARS_MIN
  if (isPrefix) patterns.push(patterns.pop()!.trimEnd())
  const firstTokens = words.map((word) => word.match(TOKEN)![0])
  const phrases = query
    .split(QUOTE)
    .slice(0, -1)
    .filter((part, at) => at % 2 === 1 && part.trim())
    .map(joinExactly)
  return (text) => {
    const spaced = text.replace(OPTIONAL_SPACE, ' ')
    const readings = spaced === text ? text : `${text} ${spaced}`
    const candidate = fold(readings)
    // A quick substring check, which rejects most texts without splitting them into tokens.
    if (!firstTokens.every((token) => candidate.includes(token))) return false
    const tokens = joinTokens(candidate)
    return (
      patterns.every((pattern) => tokens.includes(pattern)) &&
      phrases.every((phrase) => joinExactly(readings).includes(phrase))
    )
  }
}
