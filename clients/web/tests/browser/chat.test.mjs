// The chat page in Chromium, on a real cluster. Each file in `scenarios/` covers one subject, and
// `support/harness.mjs` describes how to write one. To run only some subjects or scenarios:
//
//     node --test-reporter=spec [--test-name-pattern=REGEX] tests/browser/chat.test.mjs [SUBJECT...]

import { readdirSync } from 'node:fs'
import { basename } from 'node:path'
import { runScenarios } from './support/harness.mjs'

const directory = new URL('scenarios/', import.meta.url)
const files = new Map(readdirSync(directory).sort().map((file) => [basename(file, '.mjs'), new URL(file, directory)]))
const selected = process.argv.slice(2).map((file) => basename(file, '.mjs'))
for (const subject of selected) if (!files.has(subject)) throw new Error(`no subject ${subject}: choose from ${[...files.keys()]}`)
await runScenarios(files, selected)
