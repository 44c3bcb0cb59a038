// Subscribes a service worker to Web Push with the cluster's VAPID key, and registers the
// subscription for this device (docs/reference/push-notifications.md). Nothing is stored here: the
// browser and the cluster hold the state.

import { localProblem, SIGNED_OUT, SynodError } from './errors.js'
import type { RestClient } from './rest.js'
import type { Session } from './store.js'

/**
 * The parts of a `ServiceWorkerRegistration` that this module uses. They are declared here so that
 * the module's types do not need TypeScript's DOM library.
 */
export interface PushWorker {
  readonly pushManager?: {
    getSubscription(): Promise<WorkerSubscription | null>
    subscribe(options: {
      userVisibleOnly: boolean
      applicationServerKey: string
    }): Promise<WorkerSubscription>
  }
}

interface WorkerSubscription {
  readonly options: { readonly applicationServerKey: ArrayBuffer | null }
  toJSON(): { endpoint?: string; keys?: Record<string, string> }
  unsubscribe(): Promise<boolean>
}

/** Web Push for this device. See also `client.setBackground`. */
export class PushSubscriber {
  /** Set once push was enabled through this client. */
  #enabled: { worker: PushWorker; user: string } | undefined
  #lastCall: Promise<unknown> = Promise.resolve()

  /** @internal */
  constructor(private readonly rest: Pick<RestClient, 'call' | 'sessions'>) {}

  /**
   * Subscribes a `ServiceWorkerRegistration` with an active worker to Web Push, and registers the
   * subscription for this device.
   *
   * Call this again on each page load, to renew the subscription if it has changed. Rejects with
   * `push_denied` if the permission for notifications is missing, and with `push_unavailable` if
   * the browser has no working push service.
   */
  enable(worker: PushWorker): Promise<void> {
    return this.#inOrder(() => this.#enable(worker))
  }

  /** Unsubscribes, and removes this device's Web Push registration. */
  disable(worker: PushWorker): Promise<void> {
    return this.#inOrder(async () => {
      this.#enabled = undefined
      // Unsubscribe in the browser first, because that stops the notifications even if the cluster
      // cannot be reached.
      await inBrowser(async () => (await worker.pushManager?.getSubscription())?.unsubscribe())
      if (await this.rest.sessions.current()) await this.#remove((await this.#list()).ids)
    })
  }

  /** Returns whether the browser is subscribed and the cluster has a Web Push registration for this device. */
  isEnabled(worker: PushWorker): Promise<boolean> {
    return this.#inOrder(async () => {
      const subscription = await inBrowser(async () => worker.pushManager?.getSubscription())
      if (!subscription || !(await this.rest.sessions.current())) return false
      const { key, ids } = await this.#list()
      return ids.length > 0 && keyOf(subscription) === key
    })
  }

  /** @internal Registers the subscription for a new session of the same user, unless another tab has disabled push. */
  renew({ user }: Session): Promise<void> {
    return this.#inOrder(async () => {
      if (this.#enabled?.user !== user) return
      const { worker } = this.#enabled
      if (await inBrowser(async () => worker.pushManager?.getSubscription()))
        await this.#enable(worker)
    })
  }

  async #enable(worker: PushWorker): Promise<void> {
    const { pushManager } = worker
    if (!pushManager)
      throw new SynodError(
        localProblem('push_unavailable', 'This browser does not support Web Push.'),
      )
    const { user, key, ids } = await this.#list()
    if (!key)
      throw new SynodError(
        localProblem('unavailable', 'The cluster has no Web Push key yet.', { retryable: true }),
      )
    const subscription = await inBrowser(async () => {
      const existing = await pushManager.getSubscription()
      if (existing && keyOf(existing) === key) return existing
      await existing?.unsubscribe() // It belongs to another cluster.
      return pushManager.subscribe({ userVisibleOnly: true, applicationServerKey: key })
    })
    const { endpoint = '', keys = {} } = subscription.toJSON()
    // Register the subscription, and then remove this device's other registrations. If this
    // subscription is already registered, the cluster returns its existing id, so that registration
    // is kept.
    const { id } = await this.rest.call('post', '/v1/push', {
      body: { kind: 'webpush', endpoint, p256dh: keys.p256dh ?? '', auth: keys.auth ?? '' },
    })
    this.#enabled = { worker, user }
    await this.#remove(ids.filter((other) => other !== id))
  }

  /** Returns the VAPID key and the ids of this device's Web Push registrations. */
  async #list(): Promise<{ user: string; key: string | null; ids: string[] }> {
    const session = await this.rest.sessions.current()
    if (!session) throw new SynodError(SIGNED_OUT)
    const { registrations, applicationServerKey } = await this.rest.call('get', '/v1/push')
    const own = registrations.filter(
      ({ kind, deviceId }) => kind === 'webpush' && deviceId === session.device,
    )
    return { user: session.user, key: applicationServerKey, ids: own.map(({ id }) => id) }
  }

  async #remove(ids: string[]): Promise<void> {
    for (const id of ids) {
      await this.rest
        .call('delete', '/v1/push/{push}', { path: { push: id } })
        .catch((error: unknown) => {
          if (!(error instanceof SynodError && error.code === 'no_such_registration')) throw error
        })
    }
  }

  /**
   * Runs `body` after the earlier calls have finished. If both `enable` and `disable` are called,
   * the one that was called last therefore takes effect.
   */
  #inOrder<T>(body: () => Promise<T>): Promise<T> {
    const result = this.#lastCall.then(body)
    this.#lastCall = result.catch(() => {})
    return result
  }
}

/** Returns the VAPID key of a subscription, in base64url. */
function keyOf({ options }: WorkerSubscription): string {
  const bytes = new Uint8Array(options.applicationServerKey ?? new ArrayBuffer(0))
  return btoa(String.fromCharCode(...bytes))
    .replaceAll('+', '-')
    .replaceAll('/', '_')
    .replaceAll('=', '')
}

/** Runs calls of the browser's Push API, and turns its exceptions into `SynodError`s. */
async function inBrowser<T>(body: () => Promise<T>): Promise<T> {
  try {
    return await body()
  } catch (cause) {
    const problem =
      (cause as Error | undefined)?.name === 'NotAllowedError'
        ? localProblem(
            'push_denied',
            'Notifications are not allowed. Allow them for this site in the browser.',
          )
        : localProblem('push_unavailable', `The browser's push service failed: ${String(cause)}`, {
            retryable: true,
          })
    throw new SynodError(problem, { cause })
  }
}
