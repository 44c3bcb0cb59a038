// Implements `client.identity` and the comparison of safety numbers.
//
// The calls work in any tab. The calling tab fetches the key packages, and the leader tab's
// encryption module evaluates them.

import { CLOSED, localProblem, SynodError } from '../errors.js'
import { LiveQuery, type ChangeSource } from '../observable.js'
import type { KeyApi } from '../rest/keys.js'
import type { Identity, IdentityStatus } from '../types.js'
import type { CallKeys } from './calls.js'
import { requireEncryptionSupport } from './module.js'
import type { DeviceListing } from './requests.js'
import type { KeyStore } from './store.js'

const APPROVAL_POLL_MS = 2_000
const PUBLISH_POLL_MS = 100
const PUBLISH_TIMEOUT_MS = 30_000

const NOT_PUBLISHED = localProblem(
  'unavailable',
  'The change is saved, and takes effect once this device is connected.',
  { unknown: true },
)

export interface VerifierHost {
  readonly source: ChangeSource & { readonly userId: string | undefined }
  readonly store: KeyStore
  readonly api: Pick<KeyApi, 'listDevices'>
  readonly call: CallKeys
  /** Returns the signed-in user, or throws. */
  requireUser(): string
}

export class Verifier {
  readonly identity: Identity

  constructor(private readonly host: VerifierHost) {
    const { subscribe, getSnapshot, load } = new LiveQuery<IdentityStatus>(
      host.source,
      { state: 'unknown', devices: [], loading: true },
      () => this.#status(),
    )
    this.identity = {
      subscribe,
      getSnapshot,
      load,
      refresh: () => this.#refresh(),
      approve: async (code) => {
        await host.call('approveDevice', await this.#ownDevices(), String(code))
        await this.#waitUntilPublished()
      },
      approved: (signal) => this.#waitForApproval(signal),
      reset: async () => {
        await this.#refresh()
        await host.call('resetIdentity', Date.now())
        await this.#waitUntilPublished()
      },
    }
  }

  async safetyNumber(user: string): Promise<string | undefined> {
    return this.host.call('safetyNumber', await this.#contactDevices(user))
  }

  async verify(user: string, compared: string): Promise<void> {
    await this.host.call('verify', await this.#contactDevices(user), compared, Date.now())
  }

  /**
   * Fetches a contact's devices. It also refreshes this user's own devices, because only an
   * approved device may compare safety numbers.
   */
  async #contactDevices(user: string): Promise<DeviceListing> {
    requireEncryptionSupport()
    this.host.requireUser()
    return (await Promise.all([this.host.api.listDevices(user, false), this.#refresh()]))[0]
  }

  async #ownDevices(): Promise<DeviceListing> {
    requireEncryptionSupport()
    const me = this.host.requireUser()
    const { state } = await this.#status()
    return this.host.api.listDevices(me, state === 'unknown' || state === 'unapproved')
  }

  async #refresh(): Promise<IdentityStatus> {
    await this.host.call('observeDevices', await this.#ownDevices())
    return this.#status()
  }

  async #status(): Promise<IdentityStatus> {
    if (!this.host.source.userId) return { state: 'unknown', devices: [], loading: false }
    return { ...(await this.host.store.identity()), loading: false }
  }

  /**
   * Waits until the cluster has this device's newest key package, through which the device
   * publishes any change to its identity or approvals. Then refreshes the list of this user's
   * devices.
   */
  async #waitUntilPublished(): Promise<void> {
    const deadline = Date.now() + PUBLISH_TIMEOUT_MS
    while (!(await this.host.call('isPublished'))) {
      if (Date.now() >= deadline) throw new SynodError(NOT_PUBLISHED)
      await this.#sleep(PUBLISH_POLL_MS)
    }
    await this.#refresh().catch(ignoreRetryable)
  }

  async #waitForApproval(signal: AbortSignal | undefined): Promise<void> {
    for (let delay = 0; ; delay = APPROVAL_POLL_MS) {
      signal?.throwIfAborted()
      await this.#sleep(delay)
      // Load the encryption module, which creates the user's identity. If the cluster forbids
      // encryption, nothing else would load the module.
      await this.host.call('start').catch(ignoreRetryable)
      if ((await this.#refresh().catch(ignoreRetryable))?.state === 'approved') return
    }
  }

  async #sleep(milliseconds: number): Promise<void> {
    await new Promise((resolve) => setTimeout(resolve, milliseconds))
    if (this.host.source.isClosed) throw new SynodError(CLOSED)
  }
}

function ignoreRetryable(error: unknown): undefined {
  if (!(error instanceof SynodError) || !error.retryable) throw error
}
