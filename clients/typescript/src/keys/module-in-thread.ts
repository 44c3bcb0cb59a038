// The implementation of `#e2ee` for unit tests and fuzzers. It runs the real module without a
// worker, so that fake timers and limits on CPU time apply to it.

import { readFileSync } from 'node:fs'
import type { start as Start } from '#e2ee'

const dist = new URL('../../../wasm/dist/', import.meta.url)
let compiled: WebAssembly.Module | undefined

export const isSupported = true

export const start: typeof Start = async (onReply) => {
  // Compile lazily, because most test files import this file but never start the module.
  compiled ??= new WebAssembly.Module(readFileSync(new URL('e2ee.wasm', dist)))
  const { createHost } = (await import(/* @vite-ignore */ new URL('e2ee.js', dist).href)) as {
    createHost: () => (request: unknown) => Promise<unknown>
  }
  const answer = createHost()
  const post = (request: unknown) => void answer(structuredClone(request)).then(onReply)
  return { compiled, port: { post, setBusy() {}, close() {} } }
}
