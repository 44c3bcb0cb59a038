// Reads a user's devices from their key packages, checks the signatures, and stores the result.

import { BackupApi, type BackupRest } from '../backup/api.js'
import { contactEntryId } from '../backup/queue.js'
import { toHex } from '../ids.js'
import { loadMls } from '../keys/index.js'
import type { RestClient } from '../rest.js'
import {
  decodeCrossSigning,
  decryptGrants,
  generateIdentity,
  type CrossSigning,
  type IdentityKeyPair,
} from './crypto.js'
import type { ContactStore, DeviceListing } from './store.js'
import { currentIdentity, keyPairOf, type PublishedDevice } from './trust.js'

/** A cluster lists at most 10. */
const PACKAGES_MAX = 32

export type ListedDevice = PublishedDevice & CrossSigning

export class DeviceDirectory {
  /** `onChanged` is called after the store changed. */
  constructor(
    private readonly store: ContactStore,
    private readonly rest: BackupRest & Pick<RestClient, 'keyPackages'>,
    private readonly onChanged: () => void,
  ) {}

  /** Fetches the devices of `user`. If that is `me`, this device may gain an identity. */
  async refresh(me: string, user: string): Promise<ListedDevice[]> {
    const asOf = (await this.store.get(user))?.changedAt ?? 0
    const devices = await this.#fetch(user)
    const listing: DeviceListing = { user, asOf, devices: devices.map(toPublished) }
    if (user === me) {
      listing.approvalIds = devices.map(({ approvalId }) => approvalId)
      listing.adopt = await this.#identityToAdopt(me, devices)
    }
    if (await this.store.saveListing(me, listing)) this.onChanged()
    return devices
  }

  async #fetch(user: string): Promise<ListedDevice[]> {
    const mls = await loadMls()
    const devices: ListedDevice[] = []
    for (const { device, bytes } of (await this.rest.keyPackages(user)).slice(0, PACKAGES_MAX)) {
      const claimed = mls.claimedIdentity(bytes)
      if (claimed?.user !== user || claimed.device !== device || claimed.key.length === 0) continue
      devices.push({
        device,
        key: toHex(claimed.key),
        ...(await decodeCrossSigning(claimed, claimed.crossSigning)),
      })
    }
    return devices
  }

  async #identityToAdopt(
    me: string,
    devices: ListedDevice[],
  ): Promise<IdentityKeyPair | undefined> {
    const { own, approval } = await this.store.own(me)
    const granted =
      approval &&
      (await decryptGrants(
        me,
        approval.code,
        devices.flatMap(({ grants }) => grants),
      ))
    if (granted || keyPairOf(own) || currentIdentity(devices)) return granted
    // A new identity would make the user's contacts verify again, which the recovery key spares them.
    return (await new BackupApi(this.rest).has(contactEntryId(me)))
      ? undefined
      : generateIdentity(Date.now())
  }
}

/** Returns the part of a device that is stored. */
export function toPublished({ device, key, identity }: ListedDevice): PublishedDevice {
  return { device, key, identity }
}
