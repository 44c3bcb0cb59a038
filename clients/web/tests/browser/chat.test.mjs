// The chat page in Chromium, on a real cluster. Each file in `scenarios/` covers one subject, and
// `support/harness.mjs` describes how to write one. To run only some subjects or scenarios:
//
//     node --test-reporter=spec [--test-name-pattern=REGEX] tests/browser/chat.test.mjs [SUBJECT...]

import { basename } from 'node:path'
import { runScenarios } from './support/harness.mjs'

await runScenarios(
  process.argv.slice(2).map((file) => basename(file, '.mjs')),
  'chromium',
)
