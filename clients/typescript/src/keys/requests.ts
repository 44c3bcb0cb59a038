// The REST requests that encryption needs, and their responses. `KeyApi` executes them.

import type { ConversationId, Peer } from '../ids.js'

export type KeyRequest =
  /** Publish this key package, so that others can add this device. */
  | { kind: 'publish'; package: Uint8Array }
  /** Fetch the conversation's epoch and GroupInfo. */
  | { kind: 'groupInfo'; id: ConversationId }
  /**
   * Fetch the members and their key packages. If `of` is set, only the key packages of those users
   * are fetched.
   */
  | { kind: 'roster'; id: ConversationId; peer: Peer | undefined; of?: string[] | undefined }
  /** Fetch a user's key packages. With `needsIdentity`, also ask the key backup for their identity. */
  | { kind: 'devices'; user: string; needsIdentity: boolean }

/**
 * A key package together with the device that published it. That device may differ from the device
 * that the package itself names.
 */
export interface PublishedPackage {
  user: string
  device: string
  bytes: Uint8Array
}

export interface DeviceListing {
  kind: 'devices'
  user: string
  packages: PublishedPackage[]
  /**
   * The wall-clock time at which the key backup was checked and found to have no identity for this
   * user.
   */
  noBackupAt?: number | undefined
}

export type KeyResponse =
  | { kind: 'published' }
  /** The conversation has no keys, or is not visible to this user. */
  | { kind: 'notEncrypted' }
  /**
   * The conversation is encrypted, and `groupInfo` lets the device join with an MLS external
   * commit.
   *
   * If `isHandshakeHidden` is set, this user will never be sent the handshake that started the
   * epoch.
   */
  | { kind: 'encrypted'; epoch: number; groupInfo: Uint8Array; isHandshakeHidden?: boolean }
  | { kind: 'roster'; members: string[]; packages: PublishedPackage[] }
  | DeviceListing
  /** Refused permanently. */
  | { kind: 'refused' }
  | { kind: 'unavailable' }
