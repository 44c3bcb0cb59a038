// The child process that runner.ts starts to run a fuzz target. The target runs in a worker thread,
// so that the main thread can stop it if it loops forever.

import { writeFileSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { inspect } from 'node:util'
import { serialize } from 'node:v8'
import { isMainThread, Worker, workerData } from 'node:worker_threads'
import { Random } from './random.js'
import type { FuzzJob, FuzzTarget } from './runner.js'

const WATCHDOG_INTERVAL_MS = 25

/**
 * `deadline[0]` is the time by which the current input must be done, in milliseconds of the
 * process's CPU time. It is 0 between inputs.
 */
interface WorkerData {
  job: FuzzJob
  deadline: Uint32Array
}

function cpuTimeMs(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1_000
}

function fail(reason: string): void {
  writeSync(2, reason)
  process.kill(process.pid, 'SIGKILL') // `exit` would wait for a worker that is in native code.
}

function supervise(job: FuzzJob): void {
  const deadline = new Uint32Array(new SharedArrayBuffer(4))
  // Limit the stack, because a worker's default stack is four times as large as that of a page or a
  // main thread.
  const resourceLimits = { maxOldGenerationSizeMb: job.heapMiB, stackSizeMb: 1 }
  const worker = new Worker(new URL(import.meta.url), {
    workerData: { job, deadline } satisfies WorkerData,
    resourceLimits,
  })
  worker.on('error', (error) => fail(inspect(error, { maxStringLength: 200 }).slice(0, 3_000)))
  worker.on('exit', (code) =>
    code === 0 ? process.exit() : fail('it waits for a promise that nothing will settle'),
  )
  const parent = process.ppid
  setInterval(() => {
    if (cpuTimeMs() > (Atomics.load(deadline, 0) || Infinity))
      fail(`one input took more than ${job.cpuMs} ms of CPU time`)
    if (process.memoryUsage.rss() > 3 * job.heapMiB * 2 ** 20)
      fail(`the process took more than ${3 * job.heapMiB} MiB of memory`)
    if (process.ppid !== parent) fail('the test has ended')
  }, WATCHDOG_INTERVAL_MS)
}

async function runInputs({ job, deadline }: WorkerData): Promise<void> {
  const module = await import(
    /* @vite-ignore */ pathToFileURL(join(job.directory, 'target.mjs')).href
  )
  const target = module[job.name] as FuzzTarget<unknown>
  for (let seed = job.seed; seed < job.seed + job.runs; seed++) {
    const input = await target.generate(new Random(seed))
    writeFileSync(join(job.directory, 'input'), serialize({ seed, input })) // A file outlasts a crash.
    Atomics.store(deadline, 0, cpuTimeMs() + job.cpuMs)
    await target.run(input)
    await new Promise((resolve) => setImmediate(resolve)) // Reports this input's unhandled rejections.
    Atomics.store(deadline, 0, 0)
  }
  process.exit()
}

if (isMainThread) supervise(JSON.parse(process.argv[2]!))
else await runInputs(workerData)
