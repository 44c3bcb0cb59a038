// End-to-end encryption for this device. The MLS library is loaded on first use.

import { MlsGroupState, type StoredGroup } from './group-state.js'
import { safetyNumber, type DeviceIdentity } from './identity.js'

export type { StoredIdentity, StoredGroup } from './group-state.js'
export type { KeyResponse, KeyRequest, PublishedPackage } from './requests.js'
export { generateFileKey, encryptFile, decryptFile } from './file.js'
export { MEMBERSHIP } from './group-state.js'
export { Keys } from './keys.js'

export const loadMls = () => import('./mls.js')

/**
 * Returns the safety number of a direct conversation, to be compared out of band. It covers all
 * devices of both users that are in the MLS group.
 */
export async function directSafetyNumber(row: StoredGroup, me: DeviceIdentity): Promise<string | undefined> {
  const { peer } = row.note
  const devices = new MlsGroupState(row.id, me, loadMls, row).devices().filter(({ user }) => user === me.user || user === peer?.name)
  return peer?.kind === 'direct' && devices.some(({ user }) => user === peer.name) ? safetyNumber(devices) : undefined
}
