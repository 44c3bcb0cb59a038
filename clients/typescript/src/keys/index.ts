// End-to-end encryption for this device. The MLS library is loaded on first use.

export type { StoredIdentity, StoredGroup } from './group-state.js'
export type { KeyResponse, KeyRequest, PublishedPackage } from './requests.js'
export { MEMBERSHIP, withoutHistory } from './group-state.js'
export { hideUnexpectedPlaintext, Keys } from './keys.js'

export const loadMls = () => import('./mls.js')
