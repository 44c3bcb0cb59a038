// Fuzzes every input of the SDK that another user or a node controls, apart from MLS messages.

import { test } from 'vitest'
import { fuzz } from './runner.js'

// The runner limits CPU time, so the tests need no timeout.
test.for([
  { module: 'node', name: 'hostileNode', runs: 40, cpuMs: 10_000 },
  { module: 'content', name: 'decryptedBodies', runs: 100 },
  { module: 'content', name: 'backupEntries', runs: 100 },
  { module: 'content', name: 'texts', runs: 100, cpuMs: 2_000 },
  { module: 'content', name: 'pushes', runs: 100 },
  { module: 'content', name: 'streams', runs: 20 },
  { module: 'content', name: 'files', runs: 40 },
])(
  '$name: no input throws or exceeds the limits',
  { timeout: 0 },
  ({ module, name, ...options }) => {
    return fuzz(new URL(`${module}.fuzz.ts`, import.meta.url), name, options)
  },
)
