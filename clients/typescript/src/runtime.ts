// Checks and fallbacks for the parts of the web platform that are missing in some runtimes, such as
// React Native.

import { localProblem, SynodError } from './errors.js'

/**
 * Throws `crypto_unavailable` unless the runtime has WebCrypto. The SDK never generates a secret
 * without WebCrypto.
 */
export function requireWebCrypto(): void {
  if (typeof crypto !== 'undefined' && crypto.subtle) return
  throw new SynodError(
    localProblem(
      'crypto_unavailable',
      'End-to-end encryption needs WebCrypto (`crypto.subtle`), which this runtime lacks.',
    ),
  )
}

/**
 * Returns random bytes for an id that must be unique but need not be unguessable. Never use them
 * for a key, a nonce or a token.
 */
export function nonSecretRandomBytes(length: number): Uint8Array {
  if (typeof crypto !== 'undefined' && crypto.getRandomValues)
    return crypto.getRandomValues(new Uint8Array(length))
  return Uint8Array.from({ length }, () => Math.floor(Math.random() * 256))
}

/** `AbortSignal.throwIfAborted`, also for signals that have neither that method nor a reason. */
export function throwIfAborted(signal: AbortSignal | null | undefined): void {
  if (signal?.aborted)
    throw signal.reason ?? Object.assign(new Error('The call was aborted.'), { name: 'AbortError' })
}

/**
 * Returns a time in milliseconds for measuring durations. Uses the monotonic clock, or the wall
 * clock in a runtime that has no monotonic one.
 */
export function monotonicNow(): number {
  return globalThis.performance?.now() ?? Date.now()
}
