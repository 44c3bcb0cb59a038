// Device identities in MLS credentials (`user/device`), and safety numbers.

import { toHex } from '../ids.js'
import { decodeUtf8 } from '../utf8.js'

const utf8 = new TextEncoder()
/** Five-digit groups in a safety number. */
const DIGIT_GROUPS = 12

/** One device of one user; the device as 16 hexadecimal digits. */
export interface DeviceIdentity { user: string; device: string }
/** A device with its public signature key. */
export interface DeviceKey extends DeviceIdentity { key: Uint8Array }

export function encodeIdentity({ user, device }: DeviceIdentity): Uint8Array { return utf8.encode(`${user}/${device}`) }

/**
 * Returns undefined for a malformed identity. User names may contain slashes; device ids cannot.
 */
export function parseIdentity(identity: Uint8Array): DeviceIdentity | undefined {
  const [, user, device] = /^(.+)\/([0-9a-f]{16})$/s.exec(decodeUtf8(identity)) ?? []
  return user && device ? { user, device } : undefined
}

/** Returns twelve groups of five digits, determined by the set of devices and their keys. */
export async function safetyNumber(devices: DeviceKey[]): Promise<string> {
  const distinct = new Map(devices.map((device) => [sortKey(device), device]))
  const parts = [...distinct].sort(([a], [b]) => (a < b ? -1 : 1)).flatMap(([, device]) => [encodeIdentity(device), device.key])
  const input = parts.flatMap((part) => [0, 0, 0, 0, 0, 0, part.length >> 8, part.length & 255, ...part])
  const digest = new Uint8Array(await crypto.subtle.digest('SHA-512', Uint8Array.from(input)))
  return Array.from({ length: DIGIT_GROUPS }, (_, at) => {
    const value = digest.subarray(at * 5, at * 5 + 5).reduce((sum, byte) => sum * 256 + byte, 0)
    return String(value % 100_000).padStart(5, '0')
  }).join(' ')
}

/** Orders by user, device and key. Names are ASCII, so this matches byte order in other clients. */
function sortKey({ user, device, key }: DeviceKey): string { return `${user}\0${device}${toHex(key)}` }
