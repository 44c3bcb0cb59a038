// Waiting for conditions.

/** The deadline of every wait, which allows for a busy machine. */
export const TIMEOUT_MS = 20_000

/**
 * Polls until `condition` gives a truthy value, and returns that value. `what` describes the wait,
 * and is either a text or a function that returns one.
 */
export async function until(what, condition, timeoutMs = TIMEOUT_MS, intervalMs = 50) {
  for (
    const end = Date.now() + timeoutMs;
    ;
    await new Promise((resolve) => setTimeout(resolve, intervalMs))
  ) {
    const result = await condition()
    if (result) return result
    if (Date.now() > end)
      throw new Error(`timed out waiting until: ${typeof what === 'function' ? what() : what}`)
  }
}
