// Benchmarks of the chat page in Chromium, on a real cluster. They print measurements and assert no
// times, so CI does not run them. After `npm run build`, preferably with a release build of the node:
//
//     SYNOD_BINARY=… npm run benchmark

import { runScenarios } from './support/harness.mjs'

await runScenarios(new Map([['catch-up', new URL('benchmarks/catch-up.mjs', import.meta.url)]]), [])
