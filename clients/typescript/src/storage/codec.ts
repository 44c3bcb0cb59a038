// Converts stored values to JSON and back, for runtimes without `structuredClone` and for storages
// that can only hold text.
//
// In the encoding, every JSON array is a pair of a type and its content, and an object is encoded
// as a list of entries. So nothing in another user's `custom` data, such as the key `__proto__`,
// can be mistaken for part of the encoding.

import { base64Decode, base64Encode } from '@bufbuild/protobuf/wire'
import { typeName } from '../json.js'

type Encoded = null | boolean | number | string | [type: string, content?: unknown]

/**
 * Encodes a value. Blobs can only be read asynchronously, so they are collected in `blobs`, and the
 * result refers to them by index.
 */
function encode(value: unknown, blobs: Blob[]): Encoded {
  const all = (items: Iterable<unknown>) => Array.from(items, (item) => encode(item, blobs))
  const type = typeName(value)
  switch (type) {
    case 'Null':
    case 'Boolean':
    case 'String':
      return value as Encoded
    case 'Number':
      return Number.isFinite(value) ? (value as number) : [type, String(value)]
    case 'BigInt':
      return [type, String(value)]
    case 'Undefined':
      return [type]
    case 'Uint8Array':
      return [type, base64Encode(value as Uint8Array)]
    case 'Blob':
    case 'File':
      return ['Blob', blobs.push(value as Blob) - 1]
    case 'Array':
    case 'Set':
      return [type, all(value as unknown[])]
    case 'Map':
      return [type, Array.from(value as Map<unknown, unknown>, all)]
    case 'Object':
      return [type, Object.entries(value as object).map(all)]
    default:
      throw new TypeError(`a value of the type ${type} cannot be stored`)
  }
}

function decode(encoded: Encoded, blobs: Blob[]): unknown {
  if (!Array.isArray(encoded)) return encoded
  const [type, content] = encoded
  const all = (items: unknown) => (items as Encoded[]).map((item) => decode(item, blobs))
  const entries = () => (content as unknown[]).map(all) as [string, unknown][]
  switch (type) {
    case 'Number':
      return Number(content)
    case 'BigInt':
      return BigInt(content as string)
    case 'Undefined':
      return undefined
    case 'Uint8Array':
      return base64Decode(content as string)
    case 'Blob':
      return blobs[content as number]
    case 'Array':
      return all(content)
    case 'Set':
      return new Set(all(content))
    case 'Map':
      return new Map(entries())
    case 'Object':
      return Object.fromEntries(entries())
    default:
      throw new TypeError(`a stored value has the unknown type ${type}`)
  }
}

/** Returns a deep copy. */
export function clone<T>(value: T): T {
  if (typeof structuredClone === 'function') return structuredClone(value)
  const blobs: Blob[] = []
  return decode(encode(value, blobs), blobs) as T
}

/** Returns a value as text, with the contents of its blobs. */
export async function serialize(value: unknown): Promise<string> {
  const blobs: Blob[] = []
  const encoded = encode(value, blobs)
  // React Native cannot build a `Blob` from bytes, which `deserialize` has to do. Try it now, so
  // that the write throws instead of storing a row that cannot be read back.
  if (blobs.length > 0) void new Blob([new Uint8Array(1)])
  const contents = await Promise.all(
    blobs.map(async (blob) => [blob.type, base64Encode(new Uint8Array(await blob.arrayBuffer()))]),
  )
  return JSON.stringify([encoded, contents])
}

/** Reverses `serialize`. A `File` becomes a `Blob`. */
export function deserialize(text: string): unknown {
  const [encoded, contents] = JSON.parse(text) as [Encoded, [string, string][]]
  return decode(
    encoded,
    contents.map(
      ([type, bytes]) => new Blob([base64Decode(bytes) as Uint8Array<ArrayBuffer>], { type }),
    ),
  )
}
