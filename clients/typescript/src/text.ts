// Limits the length of a grapheme cluster (UAX #29), which is what a reader sees as one character.
//
// The limit extends the one in proto/src/text.rs. It is needed because normalizing a cluster takes
// quadratic time, and laying it out takes up to cubic time.

import { splitGraphemes } from 'unicode-segmenter/grapheme'

/**
 * The maximum number of code points in a grapheme cluster. This is enough for a letter with the 30
 * marks that stream-safe text allows (UAX #15, section 13). The longest emoji has 10 code points.
 */
const GRAPHEME_CODE_POINTS_MAX = 32
/**
 * A quick check that lets most text skip segmentation. A grapheme cluster has at most one ASCII
 * character, apart from CR LF. So a long grapheme cluster must contain a long run of non-ASCII
 * characters.
 */
const MAY_HAVE_LONG_GRAPHEME = new RegExp(`[^\\0-\\x7f]{${GRAPHEME_CODE_POINTS_MAX / 2}}`)
const STARTS_WITH_MARK = /^\p{M}/u

/**
 * Like `splitGraphemes`, but also keeps together what Chromium shapes as one cluster although UAX
 * #29 splits it.
 *
 * Two things continue the previous cluster: any mark, such as U+102C, and any non-ASCII character
 * that follows a zero-width joiner.
 */
function* splitClusters(text: string): Generator<string> {
  let cluster = ''
  let isJoining = false
  for (const grapheme of splitGraphemes(text)) {
    const continues = grapheme > '\x7f' && (isJoining || STARTS_WITH_MARK.test(grapheme))
    if (!continues) {
      if (cluster) yield cluster
      cluster = ''
    }
    cluster += grapheme
    isJoining = grapheme.endsWith('\u200d')
  }
  yield cluster
}

/**
 * Cuts each grapheme cluster of more than 32 code points to 31, and marks the cut with U+FFFD. The chat
 * client does this to all text that it receives. Use it for text of other sources before you show it.
 */
export function limitGraphemes(text: string): string {
  if (!MAY_HAVE_LONG_GRAPHEME.test(text)) return text
  let limited = ''
  let copied = 0
  let end = 0
  for (const grapheme of splitClusters(text)) {
    end += grapheme.length
    if (grapheme.length <= GRAPHEME_CODE_POINTS_MAX) continue
    const codePoints = [...grapheme]
    if (codePoints.length <= GRAPHEME_CODE_POINTS_MAX) continue
    limited += `${text.slice(copied, end - grapheme.length)}${codePoints.slice(0, GRAPHEME_CODE_POINTS_MAX - 1).join('')}\ufffd`
    copied = end
  }
  return limited + text.slice(copied)
}
