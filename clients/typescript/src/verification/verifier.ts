// `client.identity`, and the comparison of safety numbers. The calls work in any tab, which stores the
// result; the leader tab then publishes this device's key package again.

import { approvalIdOf } from '../backup/crypto.js'
import { CLOSED, localProblem, SynodError } from '../errors.js'
import { LiveQuery, type ChangeSource } from '../observable.js'
import type { RestClient } from '../rest.js'
import { requireWebCrypto } from '../runtime.js'
import type { Identity, IdentityStatus } from '../types.js'
import { CREATED_AT_LIMIT, encryptGrant, generateIdentity, safetyNumber } from './crypto.js'
import { DeviceDirectory, toPublished, type ListedDevice } from './directory.js'
import type { ContactStore } from './store.js'
import { currentIdentity, currentKeyPair, keyPairOf } from './trust.js'

const APPROVAL_POLL_MS = 2_000
const PUBLISH_POLL_MS = 250
const PUBLISH_TIMEOUT_MS = 30_000

const NOT_APPROVED = localProblem(
  'device_not_approved',
  'This device is not approved. Approve it on another device or with the recovery key, or reset your identity.',
)
const WRONG_CODE = localProblem(
  'wrong_approval_code',
  'None of your devices shows this code. Check it for typing errors.',
)
const NO_IDENTITY = localProblem(
  'no_identity',
  'This user cannot be verified yet. They need an approved device with a current client.',
)
const STALE_NUMBER = localProblem(
  'safety_number_changed',
  'This is not the current safety number. Compare the current one.',
)
const NOT_PUBLISHED = localProblem(
  'unavailable',
  'The change is saved, and takes effect once this device is connected.',
  { unknown: true },
)
const CANNOT_SUPERSEDE = localProblem(
  'conflict',
  'Another of your devices blocks a reset. Sign out the devices that you do not know.',
)

export interface VerifierHost {
  readonly source: ChangeSource & { readonly userId: string | undefined }
  readonly store: ContactStore
  readonly rest: RestClient
  /** Returns the signed-in user, or throws. */
  requireUser(): string
  /** Tells all tabs, and the leader's engine, that the store changed. */
  onChanged(): void
}

export class Verifier {
  readonly identity: Identity
  readonly #directory: DeviceDirectory

  constructor(private readonly host: VerifierHost) {
    this.#directory = new DeviceDirectory(host.store, host.rest, host.onChanged)
    const { subscribe, getSnapshot, load } = new LiveQuery<IdentityStatus>(
      host.source,
      { state: 'unknown', devices: [], loading: true },
      () => this.#status(),
    )
    this.identity = {
      subscribe,
      getSnapshot,
      load,
      refresh: async () => {
        await this.#refresh(host.requireUser())
        return this.#status()
      },
      approve: (code) => this.#approve(code),
      approved: (signal) => this.#waitForApproval(signal),
      reset: () => this.#reset(),
    }
  }

  async safetyNumber(user: string): Promise<string | undefined> {
    return (await this.#compare(user)).number
  }

  async verify(user: string, compared: string): Promise<void> {
    const me = this.host.requireUser()
    const { own, devices, number } = await this.#compare(user)
    if (!own) throw new SynodError(NOT_APPROVED)
    if (!number) throw new SynodError(NO_IDENTITY)
    if (number.replaceAll(' ', '') !== compared.replace(/\s/g, ''))
      throw new SynodError(STALE_NUMBER)
    await this.host.store.setVerification(me, user, devices.map(toPublished), Date.now())
    this.host.onChanged()
  }

  async #compare(user: string) {
    const me = this.host.requireUser()
    const [devices] = await Promise.all([this.#refresh(user), this.#refresh(me)])
    const own = currentKeyPair(await this.host.store.get(me))
    const other = currentIdentity(devices)
    const number =
      own &&
      other &&
      safetyNumber({ user: me, publicKey: own.publicKey }, { user, publicKey: other.publicKey })
    return { own, devices, number }
  }

  async #refresh(user: string): Promise<ListedDevice[]> {
    requireWebCrypto()
    return this.#directory.refresh(this.host.requireUser(), user)
  }

  async #status(): Promise<IdentityStatus> {
    const me = this.host.source.userId
    const { own, approval } = me ? await this.host.store.own(me) : {}
    if (!own || !approval) return { state: 'unknown', devices: [], loading: false }
    const pair = currentKeyPair(own)
    const current = pair ?? currentIdentity(own.published)
    const devices = (own.published ?? []).map(({ device, identity }) => {
      return {
        deviceId: device,
        approved: identity !== undefined && identity.publicKey === current?.publicKey,
      }
    })
    if (pair) return { state: 'approved', devices, loading: false }
    return {
      state: keyPairOf(own) ? 'superseded' : 'unapproved',
      approvalCode: approval.code,
      devices,
      loading: false,
    }
  }

  async #approve(code: string): Promise<void> {
    const me = this.host.requireUser()
    const approvalId = approvalIdOf(code)
    const isAwaited = (devices: ListedDevice[]) =>
      devices.some((device) => device.approvalId === approvalId)
    const devices = await this.#refresh(me)
    const own = currentKeyPair(await this.host.store.get(me))
    if (!own) throw new SynodError(NOT_APPROVED)
    if (!isAwaited(devices)) throw new SynodError(WRONG_CODE)
    const data = await encryptGrant(me, code, own)
    await this.host.store.addGrant(me, { approvalId, data })
    await this.#publish(
      (listed) => !isAwaited(listed) || listed.some(({ grants }) => grants.includes(data)),
    )
  }

  async #reset(): Promise<void> {
    const me = this.host.requireUser()
    const published = currentIdentity(await this.#refresh(me))
    const stored = keyPairOf(await this.host.store.get(me))
    const createdAt = Math.max(
      Date.now(),
      (published?.createdAt ?? 0) + 1,
      (stored?.createdAt ?? 0) + 1,
    )
    if (createdAt >= CREATED_AT_LIMIT) throw new SynodError(CANNOT_SUPERSEDE)
    const identity = await generateIdentity(createdAt)
    await this.host.store.setIdentity(me, identity)
    await this.#publish((listed) =>
      listed.some((device) => device.identity?.publicKey === identity.publicKey),
    )
  }

  /** Has the leader tab publish a stored change, and waits until the cluster lists it. */
  async #publish(isListed: (devices: ListedDevice[]) => boolean): Promise<void> {
    this.host.onChanged()
    const deadline = Date.now() + PUBLISH_TIMEOUT_MS
    while (Date.now() < deadline) {
      const devices = await this.#pollOwnDevices(PUBLISH_POLL_MS)
      if (devices && isListed(devices)) return
    }
    throw new SynodError(NOT_PUBLISHED)
  }

  async #waitForApproval(signal: AbortSignal | undefined): Promise<void> {
    for (let delay = 0; ; delay = APPROVAL_POLL_MS) {
      signal?.throwIfAborted()
      await this.#pollOwnDevices(delay)
      if ((await this.#status()).state === 'approved') return
    }
  }

  /** Reads this user's devices after `delay` milliseconds. Returns undefined if the cluster is unavailable. */
  async #pollOwnDevices(delay: number): Promise<ListedDevice[] | undefined> {
    await new Promise((resolve) => setTimeout(resolve, delay))
    if (this.host.source.isClosed) throw new SynodError(CLOSED)
    return this.#refresh(this.host.requireUser()).catch((error: unknown) => {
      if (error instanceof SynodError && error.retryable) return undefined
      throw error
    })
  }
}
