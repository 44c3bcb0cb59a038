// Queues the calls to the encryption module that come from a user's action or from the key backup.
//
// Only the leader tab has the module. That tab runs each call as part of one of the engine's
// batches, and answers the call once the batch is stored.

import { CLOSED, SynodError, type Problem } from '../errors.js'
import type { Keyring } from './keyring.js'
import type { Caller, UserCalls } from './module-types.js'

interface LeaderCalls extends UserCalls {
  /** Only loads the module. */
  start(): void
  /**
   * Whether the cluster has this device's newest key package. Undefined until the cluster has
   * answered.
   */
  isPublished(): boolean | undefined
}

/** Makes a call to the encryption module. A call that fails rejects with a `SynodError`. */
export type CallKeys = Caller<LeaderCalls>

export interface KeyCall {
  method: keyof LeaderCalls
  args: unknown[]
}
export type KeyResult = { value: unknown } | { problem: Problem }

/**
 * Wraps `send`, which forwards untyped calls, in a typed function that returns a call's value or
 * throws its problem.
 */
export function keyCaller(send: (call: KeyCall) => Promise<KeyResult>): CallKeys {
  return (async (method, ...args) => {
    const result = await send({ method, args })
    if ('problem' in result) throw new SynodError(result.problem)
    return result.value
  }) as CallKeys
}

interface Waiting {
  call: KeyCall
  resolve(result: KeyResult): void
}

export class KeyCalls {
  #waiting: Waiting[] = []
  #done: (Waiting & { result: KeyResult })[] = []

  get isEmpty(): boolean {
    return this.#waiting.length === 0
  }

  add(call: KeyCall): Promise<KeyResult> {
    return new Promise((resolve) => this.#waiting.push({ call, resolve }))
  }

  /** Runs the waiting calls, if the module is ready or has failed to load. */
  async run(keyring: Keyring): Promise<void> {
    if (!keyring.isReady && !keyring.failure) return
    while (this.#waiting.length > 0) {
      const result = await runCall(keyring, this.#waiting[0]!.call)
      this.#done.push({ ...this.#waiting.shift()!, result })
    }
  }

  /**
   * Resolves the calls that ran in the last batch with their results. Call this after that batch
   * has been stored.
   */
  answer(): void {
    for (const { resolve, result } of this.#done.splice(0)) resolve(result)
  }

  /** Fails all calls, because their batch was not stored. */
  fail(problem = CLOSED): void {
    for (const { resolve } of [...this.#done.splice(0), ...this.#waiting.splice(0)])
      resolve({ problem })
  }
}

async function runCall(keyring: Keyring, { method, args }: KeyCall): Promise<KeyResult> {
  if (keyring.failure) return { problem: keyring.failure.problem }
  if (method === 'start') return { value: undefined }
  if (method === 'isPublished') return { value: keyring.isPublished }
  try {
    return { value: await keyring.call(method, ...(args as never)) }
  } catch (error) {
    if (!(error instanceof SynodError)) throw error
    return { problem: error.problem }
  }
}
