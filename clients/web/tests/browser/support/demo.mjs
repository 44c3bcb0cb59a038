// Runs `synod demo --no-chaos`. Its nodes serve the pages that are embedded in the executable
// `SYNOD_BINARY`.

import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { createServerClient } from '@synod/sdk/server'
import { until } from './until.mjs'

const BINARY = process.env.SYNOD_BINARY ?? 'synod'
/** The demo's ports are above those of the other test suites, which run at the same time. */
const PORT_BASE = Number(process.env.SYNOD_PORT_BASE ?? 17_700) + 100
/** Allows for bootstrapping on a busy machine. */
const STARTUP_TIMEOUT_MS = 120_000

/** Starts a demo with three nodes, numbered from 1. */
export async function startDemo() {
  const home = await mkdtemp(join(tmpdir(), 'synod-demo-'))
  const data = join(home, 'demo')
  const args = ['demo', '--no-chaos', '--data', data, '--port-base', String(PORT_BASE)]
  const env = { ...process.env, XDG_CONFIG_HOME: home, SYNOD_CTX: 'demo' }
  const demo = spawn(BINARY, args, { env })
  process.once('exit', () => demo.kill('SIGKILL'))
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(1))
  let output = ''
  for (const stream of [demo.stdout, demo.stderr])
    stream.on('data', (chunk) => {
      output += chunk
    })
  await until(
    () => `the demo is ready:\n${output}`,
    () => {
      if (demo.exitCode !== null) throw new Error(`the demo did not start:\n${output}`)
      return output.includes('CA file')
    },
    STARTUP_TIMEOUT_MS,
  )

  const read = (name) => readFile(join(data, name), 'utf8')
  const { links, operator } = JSON.parse(await read('demo.json'))
  const url = (node) => `https://127.0.0.1:${PORT_BASE + 10 * (node - 1)}`
  const backend = createServerClient({
    url: [1, 2, 3].map(url),
    ca: await read('ca.pem'),
    apiKey: (await read('api-key')).trim(),
  })
  return {
    links,
    operator,
    url,
    backend,
    output: () => output,
    /** Runs a command as an operator, and returns its output. */
    synod: async (...args) => (await promisify(execFile)(BINARY, args, { env })).stdout,
    async kill(node) {
      process.kill(await pidOf(join(data, `node-${node}`, 'node.toml')), 'SIGKILL')
    },
    async stop() {
      backend.close()
      if (demo.kill('SIGINT')) await once(demo, 'exit')
      await rm(home, { recursive: true, force: true })
    },
  }
}

async function pidOf(config) {
  for (const pid of await readdir('/proc')) {
    const line = /^\d+$/.test(pid)
      ? await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '')
      : ''
    if (line.includes(config)) return Number(pid)
  }
  throw new Error(`no process has ${config}`)
}
