// Targets with planted bugs, which the runner must report.

import type { FuzzTarget } from './runner.js'

function planted(bug: () => unknown): FuzzTarget<number> {
  return { generate: (random) => random.below(10), run: (input) => input === 7 && bug() }
}

const kept: unknown[] = []

export const loops = planted(() => {
  for (;;);
})
export const fillsHeap = planted(() => {
  for (;;) kept.push(Array(100_000).fill(0))
})
export const fillsBuffers = planted(() => {
  for (;;) kept.push(new Uint8Array(1 << 20).fill(1))
})
export const rejects = planted(() => {
  void Promise.reject(new Error('planted'))
})
export const waits = planted(() => new Promise(() => {}))
