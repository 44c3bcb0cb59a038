import { expect, test } from 'vitest'
import { fuzz } from './runner.js'

test.each([
  { name: 'loops', reason: 'CPU time', cpuMs: 300 },
  { name: 'fillsHeap', reason: 'memory' },
  { name: 'fillsBuffers', reason: 'memory' },
  { name: 'rejects', reason: 'planted' },
  { name: 'waits', reason: 'nothing will settle' },
])(
  'the runner reports the seed and the input of a target that $name',
  async ({ name, reason, cpuMs = 30_000 }) => {
    const run = fuzz(new URL('planted.fuzz.ts', import.meta.url), name, {
      runs: 200,
      cpuMs,
      heapMiB: 48,
    })
    await expect(run).rejects.toThrow(
      new RegExp(`${reason}.*SYNOD_FUZZ_SEED=\\d+\\. The input was 7`, 's'),
    )
  },
)
