// UTF-8 decoding that also works without a global `TextDecoder`, as in React Native. Import this
// module before the generated protobuf schema, which decodes text while it loads.

import { configureTextEncoding } from '@bufbuild/protobuf/wire'
import { isWellFormed } from './json.js'

const ESCAPES = Array.from({ length: 256 }, (_, byte) => `%${byte.toString(16).padStart(2, '0')}`)

/** Uses the one UTF-8 decoder that ECMAScript has. It throws if the bytes are invalid. */
function decodeAsUri(bytes: Uint8Array): string {
  return decodeURIComponent(Array.from(bytes, (byte) => ESCAPES[byte]).join(''))
}

/** Decodes UTF-8. Invalid bytes become U+FFFD; without `TextDecoder`, so does the whole text. */
export function decodeUtf8(bytes: Uint8Array): string {
  if (typeof TextDecoder !== 'undefined') return new TextDecoder().decode(bytes)
  try {
    return decodeAsUri(bytes)
  } catch {
    return '\ufffd'
  }
}

// The library's other means is a global polyfill, which a package must not install for its application.
if (typeof TextDecoder === 'undefined') {
  const encoder = new TextEncoder()
  configureTextEncoding({
    checkUtf8: isWellFormed,
    encodeUtf8: (text) => encoder.encode(text),
    decodeUtf8: (bytes, isStrict) => (isStrict ? decodeAsUri(bytes) : decodeUtf8(bytes)),
  })
}
