// Loads the encryption module on demand, and turns calls into messages to the worker that runs it.
//
// All clients of a page or a process share one worker, which ends when the last of them closes.

import { isSupported, start, type Port } from '#e2ee'
import { invalid, localProblem, SynodError } from '../errors.js'
import { requireWebCrypto } from '../runtime.js'
import type { Caller, DeviceMethods, Secret } from './module-types.js'

/** The texts for the codes with which the module refuses a call. */
const REFUSALS: Record<string, string> = {
  device_not_approved:
    'This device is not approved. Approve it on another device or with the recovery key, or reset your identity.',
  wrong_approval_code: 'None of your devices shows this code. Check it for typing errors.',
  no_identity:
    'This user cannot be verified yet. They need an approved device with a current client.',
  safety_number_changed: 'This is not the current safety number. Compare the current one.',
}

interface Reply {
  id: number
  value?: unknown
  /**
   * Set if the call did not succeed. A string describes a failure. An object means that the module
   * refused the call, and has the refusal's code.
   */
  error?: string | { code: string }
  isFatal?: boolean
}

/** One device's keys in the module. */
export interface Device {
  /** Rejects with a `SynodError` if the module refuses. After any other error, the device must be closed. */
  call: Caller<DeviceMethods>
  close(): void
}

/** Throws `crypto_unavailable` in a runtime that can never encrypt. */
export function requireEncryptionSupport(): void {
  requireWebCrypto()
  if (isSupported) return
  const detail = 'End-to-end encryption needs WebAssembly, which this runtime lacks.'
  throw new SynodError(localProblem('crypto_unavailable', detail))
}

let shared: Host | undefined

class Host {
  readonly started: Promise<void>
  users = 0
  #port: Port | undefined
  #failure: Error | undefined
  #lastId = 0
  readonly #waiting = new Map<number, (reply: Reply) => void>()

  constructor() {
    const onReply = (reply: unknown) => this.#onReply(reply as Reply)
    this.started = start(onReply, (cause) => this.stop(cause)).then(async ({ port, compiled }) => {
      this.#port = port
      await this.send(0, 'init', [compiled])
    })
  }

  nextId(): number {
    return (this.#lastId += 1)
  }

  async send(device: number, method: string, args: unknown[]): Promise<unknown> {
    if (this.#failure) throw this.#failure
    const id = this.nextId()
    const { value, error } = await new Promise<Reply>((resolve) => {
      this.#port!.post({ id, device, method, args })
      this.#port!.setBusy(true)
      this.#waiting.set(id, resolve)
    })
    if (error === undefined) return value
    throw typeof error === 'string' ? new Error(`encryption failed: ${error}`) : refusal(error.code)
  }

  #onReply(reply: Reply): void {
    this.#waiting.get(reply.id)?.(reply)
    this.#waiting.delete(reply.id)
    if (reply.isFatal) this.stop(reply.error)
    else if (this.#waiting.size === 0) this.#port?.setBusy(false)
  }

  /** Stops the worker and fails all its calls. The next device that is opened gets a new worker. */
  stop(cause?: unknown): void {
    if (shared === this) shared = undefined
    this.#failure ??= new Error('the encryption worker has stopped', { cause })
    this.#port?.close()
    for (const [id, resolve] of this.#waiting) resolve({ id, error: this.#failure.message })
    this.#waiting.clear()
  }

  release(): void {
    this.users -= 1
    if (this.users === 0) this.stop()
  }
}

/**
 * Loads the module if need be, and gives it the device's stored secrets. Rejects with
 * `crypto_unavailable`, or with `crypto_blocked` if the page's content security policy forbids it.
 */
export async function openDevice(user: string, device: string, secrets: Secret[]): Promise<Device> {
  requireEncryptionSupport()
  const host = (shared ??= new Host())
  host.users += 1
  const number = host.nextId()
  let describe = loadFailure
  try {
    await host.started
    describe = openFailure
    await host.send(number, 'open', [user, device, secrets])
  } catch (cause) {
    host.release()
    throw describe(cause)
  }
  return {
    call: ((method, ...args) => host.send(number, method, args)) as Device['call'],
    close() {
      host.send(number, 'free', []).catch(() => {})
      host.release()
    },
  }
}

function loadFailure(cause: unknown): SynodError {
  const { directive, message } = cause as { directive?: string; message?: string }
  const problem = directive
    ? localProblem(
        'crypto_blocked',
        `This page's content security policy blocks end-to-end encryption. It needs the directive ${directive}.`,
      )
    : localProblem('crypto_unavailable', `The encryption module could not be loaded: ${message}`, {
        retryable: true,
      })
  return new SynodError(problem, { cause })
}

/**
 * Returns the error for stored keys that cannot be read. The module itself is running, so loading
 * it again would not help.
 */
function openFailure(cause: unknown): SynodError {
  const detail = `This device's stored keys cannot be read: ${(cause as Error).message}. Sign out and in again.`
  return new SynodError(localProblem('internal', detail), { cause })
}

function refusal(code: string): SynodError {
  switch (code) {
    case 'invalid_approval_code':
      return invalid('code', 'must be 6 groups of 4 letters and digits')
    case 'invalid_recovery_key':
      return invalid('recoveryKey', 'must be 8 groups of 4 letters and digits')
    case 'reset_blocked':
      return new SynodError(
        localProblem(
          'conflict',
          'Another of your devices blocks a reset. Sign out the devices that you do not know.',
        ),
      )
    default:
      return new SynodError(localProblem(code, REFUSALS[code] ?? code))
  }
}
