// `client.policies`: what the cluster's settings let users do.

import { SynodError } from './errors.js'
import { LiveQuery, type ChangeSource } from './observable.js'
import type { RestClient } from './rest.js'
import type { Narrowed, Schemas } from './routes.js'
import type { Store } from './store.js'
import type { Loadable, Policies, PolicySnapshot } from './types.js'

/** The cluster's default policies, which are shown until the real ones have been fetched. */
const DEFAULTS: Policies = {
  startDirect: 'anyone',
  createGroup: 'anyone',
  setRetention: 'anyone',
  startEncryption: 'anyone',
  setProfile: 'anyone',
  linkPreviews: false,
}
/**
 * How long fetched policies count as current. No frame announces a changed setting, so older
 * policies are fetched again the next time that the store changes.
 */
const FRESH_MS = 15 * 60_000
const RETRY_DELAY_MS = 10_000

/**
 * Returns an observable of the stored policies. While it is observed, the policies are also fetched
 * from the cluster.
 */
export function observePolicies(
  source: ChangeSource & { readonly store: Store; readonly userId: string | undefined },
  rest: Pick<RestClient, 'call'>,
  onSaved: () => void,
): Loadable<PolicySnapshot> {
  let fetchAt = 0
  let fetchedFor: string | undefined

  async function fetchFor(me: string): Promise<void> {
    fetchedFor = me
    fetchAt = Date.now() + FRESH_MS
    try {
      const fetched = await rest.call('get', '/v1/policies')
      const policies = fetched as Narrowed<Schemas['UserPolicies'], Policies>
      await source.store.account.savePolicies(me, { ...DEFAULTS, ...policies })
      onSaved()
    } catch (error) {
      fetchAt = Date.now() + RETRY_DELAY_MS
      if (!(error instanceof SynodError)) source.report(error)
    }
  }

  return new LiveQuery<PolicySnapshot>(source, { ...DEFAULTS, loading: true }, async () => {
    const me = source.userId
    if (!me) return { ...DEFAULTS, loading: false }
    const stored = await source.store.account.policies()
    if (me !== fetchedFor || Date.now() >= fetchAt) void fetchFor(me)
    return { ...DEFAULTS, ...stored, loading: !stored }
  })
}
