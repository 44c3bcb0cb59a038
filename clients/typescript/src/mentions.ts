// Mentions. A message lists the mentioned users in `mentions`, and by convention its text has
// `@<user id>` for each of them.

import { invalid } from './errors.js'
import { isValidId } from './ids.js'

/**
 * The most mentions in one message. This is the cluster's limit, but the cluster cannot enforce it
 * inside an encrypted message.
 */
export const MENTIONS_MAX = 64

/**
 * If one of these characters precedes an `@`, the `@` belongs to an e-mail address or a path, and
 * is not a mention.
 */
const BEFORE_NON_MENTION = /[A-Za-z0-9@/]/
/**
 * Matches if the text after a user id continues as part of a longer id. Punctuation that is not
 * followed by a letter or digit belongs to the sentence, not to the id.
 */
const ID_CONTINUATION = /[._\-=+/|@]{0,8}[A-Za-z0-9]/y

/**
 * Returns the user among `userIds` who is mentioned by the `@` at `index` in `text`. If several ids
 * match, returns the longest.
 */
export function mentionAt(
  text: string,
  index: number,
  userIds: readonly string[],
): string | undefined {
  if (text[index] !== '@' || BEFORE_NON_MENTION.test(text.charAt(index - 1))) return undefined
  let found: string | undefined
  for (const userId of userIds) {
    if (userId.length <= (found?.length ?? 0) || !text.startsWith(userId, index + 1)) continue
    ID_CONTINUATION.lastIndex = index + 1 + userId.length
    if (!ID_CONTINUATION.test(text)) found = userId
  }
  return found
}

/**
 * Removes from a received list of mentions whatever the cluster would refuse. Returns undefined if
 * nothing is left.
 */
export function sanitizeMentions(mentions: readonly string[] = []): string[] | undefined {
  const valid = [...new Set(mentions.slice(0, MENTIONS_MAX).filter(isValidId))]
  return valid.length > 0 ? valid.sort() : undefined
}

/**
 * Checks the mentions that the caller has given. Returns them as the cluster stores them: sorted,
 * and without duplicates.
 */
export function checkMentions(mentions: readonly string[] = []): string[] | undefined {
  const distinct = Array.isArray(mentions) ? [...new Set<string>(mentions)] : undefined
  if (!distinct?.every(isValidId) || distinct.length > MENTIONS_MAX)
    throw invalid('mentions', `must be at most ${MENTIONS_MAX} user ids`)
  return sanitizeMentions(distinct)
}
