// Checks that sending, streaming and forwarding share.

import { CUSTOM_DEPTH_MAX } from '../bounds.js'
import { invalid, localProblem, SynodError } from '../errors.js'
import { toJson } from '../json.js'
import { parseCustom, type Conversation, type CustomData } from '../records.js'

export const ENCRYPTION_CANCELLED = localProblem(
  'encryption_cancelled',
  'The request for encryption was cancelled. Nothing that waited for it was sent.',
)

/**
 * Streaming and forwarding take a while before they queue their message. If a request for encryption has
 * ended between `before` and `now`, the content may have been meant for it, and must not go out as plaintext.
 */
export function refuseIfRequestEnded(before: Conversation | undefined, now: Conversation): void {
  const hasEnded = now.endedEncryptionRequests !== before?.endedEncryptionRequests
  if (hasEnded && !now.encrypted && !now.encryptionRequested)
    throw new SynodError(ENCRYPTION_CANCELLED)
}

/** Returns the data as its recipients will read it. */
export function copyCustom(custom: CustomData | undefined): CustomData | undefined {
  if (custom === undefined) return undefined
  try {
    const copy = parseCustom(toJson('custom', custom))
    if (copy) return copy
  } catch (error) {
    if (error instanceof SynodError) throw error
    // It has a cycle or a BigInt.
  }
  throw invalid('custom', `must be a JSON object of at most ${CUSTOM_DEPTH_MAX} levels`)
}
