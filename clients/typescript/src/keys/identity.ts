// Device identities in MLS credentials (`user/device`).

import { decodeUtf8 } from '../utf8.js'

const utf8 = new TextEncoder()

/** One device of one user; the device as 16 hexadecimal digits. */
export interface DeviceIdentity {
  user: string
  device: string
}
/** A device with its public signature key. */
export interface DeviceKey extends DeviceIdentity {
  key: Uint8Array
}

export function encodeIdentity({ user, device }: DeviceIdentity): Uint8Array {
  return utf8.encode(`${user}/${device}`)
}

/**
 * Returns undefined for a malformed identity. User names may contain slashes; device ids cannot.
 */
export function parseIdentity(identity: Uint8Array): DeviceIdentity | undefined {
  const [, user, device] = /^(.+)\/([0-9a-f]{16})$/s.exec(decodeUtf8(identity)) ?? []
  return user && device ? { user, device } : undefined
}
