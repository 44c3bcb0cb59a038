// Checks that reject a caller's data if it would be changed silently on its way to the cluster.

import { invalid } from './errors.js'

/**
 * Returns the name of a value's built-in type, such as `Map`. Unlike `instanceof`, this also works
 * for values from another JavaScript realm.
 */
export function typeName(value: unknown): string {
  return Object.prototype.toString.call(value).slice(8, -1)
}

/** Whether UTF-8 can encode the text: it has no lone surrogate. */
export function isWellFormed(text: string): boolean {
  return !/[\ud800-\udfff]/u.test(text)
}

const OPAQUE_TYPES = [
  'ArrayBuffer',
  'SharedArrayBuffer',
  'Blob',
  'File',
  'ReadableStream',
  'FormData',
  'URLSearchParams',
  'Map',
  'Set',
]

/**
 * Like `JSON.stringify`, but throws for bytes, streams and collections, which `JSON.stringify`
 * would silently turn into something else.
 */
export function toJson(field: string, value: unknown): string {
  return JSON.stringify(value, function (this: Record<string, unknown>, key, converted: unknown) {
    const original = this[key] // `Buffer.toJSON` has already replaced the argument.
    if (typeof original !== 'object' || original === null) return converted
    if (
      ArrayBuffer.isView(original) ||
      OPAQUE_TYPES.includes(typeName(original)) ||
      Symbol.asyncIterator in original
    ) {
      throw invalid(
        field,
        `cannot hold ${key ? `the value of \`${key}\`` : 'this value'} as JSON. Encode it, or send it as a file`,
      )
    }
    return converted
  })
}
