// Runs a fuzz target in a child process, with limits on the CPU time and the memory of each input
// (docs/testing.md, Fuzzing the SDK).
//
// There is no limit on wall-clock time, so a run does not fail just because the machine is busy.

import { execFile } from 'node:child_process'
import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { inspect, promisify } from 'node:util'
import { deserialize } from 'node:v8'
import { build, type Plugin } from 'vite'
import type { Random } from './random.js'

/**
 * A fuzz target. It must be exported by a module that does not import Vitest. `Input` must survive
 * `structuredClone`.
 */
export interface FuzzTarget<Input> {
  /** Generates an input. The time limit does not apply to this call. */
  generate(random: Random): Input | Promise<Input>
  /**
   * Runs the code under test on one input, and throws if that code misbehaves. Bad input is
   * expected to cause some errors, and `run` must catch those itself.
   */
  run(input: Input): unknown
}

export interface FuzzOptions {
  /** The number of inputs, which `SYNOD_FUZZ_SCALE` multiplies. */
  runs: number
  /** The CPU time limit for one input, counted over all threads. The default is 3,000. */
  cpuMs?: number
  /**
   * The size limit of the JavaScript heap. The whole process, with its buffers, may use three times
   * as much. The default is 256.
   */
  heapMiB?: number
}

/** The argument of the child process. Input `n`, counted from 0, is generated from `seed + n`. */
export interface FuzzJob extends Required<FuzzOptions> {
  name: string
  seed: number
  directory: string
}

const pathOf = (relative: string) => fileURLToPath(new URL(relative, import.meta.url))

/**
 * Fuzzes the `FuzzTarget` that `module` exports as `name`.
 *
 * Rejects with the seed and the input if the target throws, leaves a rejection unhandled, waits for
 * a promise that nothing will settle, or exceeds a limit.
 */
export async function fuzz(
  module: URL,
  name: string,
  { runs, cpuMs = 3_000, heapMiB = 256 }: FuzzOptions,
): Promise<void> {
  const directory = await mkdtemp(join(tmpdir(), 'synod-fuzz-'))
  const seed = Number(process.env.SYNOD_FUZZ_SEED ?? 1)
  const job: FuzzJob = {
    name,
    seed,
    directory,
    cpuMs,
    heapMiB,
    runs: runs * Number(process.env.SYNOD_FUZZ_SCALE ?? 1),
  }
  try {
    await bundle(module, directory)
    await promisify(execFile)(process.execPath, [
      join(directory, 'child.mjs'),
      JSON.stringify(job),
    ]).catch(async (error: { stderr: string }) => {
      throw new Error(
        `fuzz target ${name} failed: ${error.stderr.slice(-4_000)}\n${await describeLastInput(directory)}`,
      )
    })
  } finally {
    await rm(directory, { recursive: true })
  }
}

/** Lets a bundled target find the files beside its source, such as the encryption module. */
const keepSourceUrls: Plugin = {
  name: 'keep-source-urls',
  transform: (code, id) =>
    id === pathOf('child.ts')
      ? undefined
      : code.replaceAll('import.meta.url', JSON.stringify(pathToFileURL(id).href)),
}

async function bundle(module: URL, outDir: string): Promise<void> {
  await build({
    configFile: false,
    logLevel: 'error',
    publicDir: false,
    plugins: [keepSourceUrls],
    resolve: {
      alias: {
        '#network': pathOf('../network-browser.ts'),
        '#e2ee': pathOf('../keys/module-in-thread.ts'),
      },
    },
    ssr: { noExternal: true },
    build: {
      ssr: true,
      outDir,
      emptyOutDir: false,
      rolldownOptions: {
        input: { child: pathOf('child.ts'), target: fileURLToPath(module) },
        output: { entryFileNames: '[name].mjs', chunkFileNames: '[name]-[hash].mjs' },
      },
    },
  })
}

async function describeLastInput(directory: string): Promise<string> {
  const saved = await readFile(join(directory, 'input')).catch(() => undefined)
  if (!saved) return 'No input was generated.'
  const { seed, input } = deserialize(saved) as { seed: number; input: unknown }
  const shown = inspect(input, {
    depth: 8,
    maxArrayLength: 1_000,
    maxStringLength: 200,
    breakLength: Infinity,
    compact: true,
  })
  return `Repeat it with SYNOD_FUZZ_SEED=${seed}. The input was ${shown.slice(0, 8_000)}`
}
