// UTF-8 decoding that also works without a global `TextDecoder`, as in React Native. Import this
// module before the generated protobuf schema, which decodes text while it loads.

import { configureTextEncoding } from '@bufbuild/protobuf/wire'
import { isWellFormed } from './json.js'

const ESCAPES = Array.from({ length: 256 }, (_, byte) => `%${byte.toString(16).padStart(2, '0')}`)

/**
 * Decodes UTF-8 with `decodeURIComponent`, the only UTF-8 decoder in ECMAScript itself. Throws if
 * the bytes are invalid.
 */
function decodeAsUri(bytes: Uint8Array): string {
  return decodeURIComponent(Array.from(bytes, (byte) => ESCAPES[byte]).join(''))
}

/**
 * Decodes UTF-8. Invalid bytes become U+FFFD. In a runtime without `TextDecoder`, invalid bytes
 * make the whole text a single U+FFFD.
 */
export function decodeUtf8(bytes: Uint8Array): string {
  if (typeof TextDecoder !== 'undefined') return new TextDecoder().decode(bytes)
  try {
    return decodeAsUri(bytes)
  } catch {
    return '\ufffd'
  }
}

// Give the protobuf library our own decoder. The alternative would be a global polyfill, which a
// package must not impose on its application.
if (typeof TextDecoder === 'undefined') {
  const encoder = new TextEncoder()
  configureTextEncoding({
    checkUtf8: isWellFormed,
    encodeUtf8: (text) => encoder.encode(text),
    decodeUtf8: (bytes, isStrict) => (isStrict ? decodeAsUri(bytes) : decodeUtf8(bytes)),
  })
}
