// Validation that is shared by sending, streaming and forwarding.

import { CUSTOM_DEPTH_MAX } from '../bounds.js'
import { invalid, localProblem, SynodError } from '../errors.js'
import { toJson } from '../json.js'
import { parseCustom, type Conversation, type CustomData } from '../records.js'

export const ENCRYPTION_CANCELLED = localProblem(
  'encryption_cancelled',
  'The request for encryption was cancelled. Nothing that waited for it was sent.',
)

/**
 * Throws if a request to encrypt the conversation was refused or cancelled between the states
 * `before` and `now`.
 *
 * Streaming and forwarding take a while before they queue their message. If the request ended in
 * that time, the content may have been meant to be encrypted, and must not be sent as plaintext.
 */
export function refuseIfRequestEnded(before: Conversation | undefined, now: Conversation): void {
  const hasEnded = now.endedEncryptionRequests !== before?.endedEncryptionRequests
  if (hasEnded && !now.encrypted && !now.encryptionRequested)
    throw new SynodError(ENCRYPTION_CANCELLED)
}

/**
 * Returns a copy of `custom` that has been converted to JSON and back, which is the form in which
 * its recipients will read it.
 */
export function copyCustom(custom: CustomData | undefined): CustomData | undefined {
  if (custom === undefined) return undefined
  try {
    const copy = parseCustom(toJson('custom', custom))
    if (copy) return copy
  } catch (error) {
    if (error instanceof SynodError) throw error
    // The data cannot be converted to JSON, because it has a cycle or a BigInt.
  }
  throw invalid('custom', `must be a JSON object of at most ${CUSTOM_DEPTH_MAX} levels`)
}
