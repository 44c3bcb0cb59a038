// Test fixtures that run child processes, and that run `synod dev` as docs/guides/add-chat.md
// describes. `SYNOD_BINARY` names the `synod` executable to use.

import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { appendFile, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'

export const REPOSITORY = fileURLToPath(new URL('../../../', import.meta.url))
export const PORT_BASE = Number(process.env.SYNOD_PORT_BASE ?? 17_700) + 80
export const BINARY = process.env.SYNOD_BINARY ?? 'synod'
/** Allows for a busy machine. */
export const TIMEOUT_MS = 60_000

/** Runs a program to its end and returns its output. */
export async function run(cwd, program, args, env = {}) {
  try {
    return (
      await promisify(execFile)(program, args, {
        cwd,
        env: { ...process.env, ...env },
        timeout: 5 * TIMEOUT_MS,
      })
    ).stdout
  } catch (error) {
    throw new Error(`${error.message}\n${error.stdout}`, { cause: error })
  }
}

/** Starts a program in its own process group, which `stop` signals as a terminal would. */
export function start(cwd, program, args, env = {}) {
  // The program must not outlive a test that is killed for its timeout.
  const child = spawn('setpriv', ['--pdeathsig', 'KILL', program, ...args], {
    cwd,
    env: { ...process.env, ...env },
    detached: true,
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  const closed = once(child, 'close')
  const handle = {
    output: '',
    prints: (text) =>
      until(
        () => `${program} prints ${text}:\n${handle.output}`,
        () => {
          if (child.exitCode !== null)
            throw new Error(`${program} ${args} ended:\n${handle.output}`)
          return handle.output.includes(text)
        },
      ),
    /** Resolves with the exit code. */
    async stop(signal = 'SIGKILL') {
      if (child.exitCode === null && child.signalCode === null) process.kill(-child.pid, signal)
      return (await closed)[0]
    },
  }
  for (const stream of [child.stdout, child.stderr])
    stream.on('data', (chunk) => {
      handle.output += chunk
    })
  return handle
}

/** Polls until `condition` gives a truthy value, and returns it. */
export async function until(what, condition) {
  for (
    const end = Date.now() + TIMEOUT_MS;
    Date.now() < end;
    await new Promise((resolve) => setTimeout(resolve, 50))
  ) {
    const result = await condition()
    if (result) return result
  }
  throw new Error(`timed out waiting until ${typeof what === 'function' ? what() : what}`)
}

/**
 * Runs `synod dev` in `directory`, on five consecutive ports that start at `port`.
 *
 * As in the guide, `extraConfig` is appended to the config file that the first run has written.
 * Paths in `extraConfig` are relative to `synod-dev/`.
 */
export async function startNode(directory, port, extraConfig = '') {
  const env = { XDG_CONFIG_HOME: directory }
  async function startOnce() {
    const node = start(directory, BINARY, ['dev', '--port-base', port, '--json'], env)
    await node.prints('}\n').catch(async (error) => {
      await node.stop()
      throw error
    })
    return { stop: node.stop, ...JSON.parse(/^\{.*/m.exec(node.output)[0]) }
  }
  let node = await startOnce()
  if (extraConfig) {
    await node.stop('SIGINT')
    await appendFile(join(directory, 'synod-dev/node.toml'), `\n${extraConfig}`)
    node = await startOnce()
  }
  return {
    stop: node.stop,
    command: (...args) => run(directory, BINARY, args, { ...env, SYNOD_CTX: 'synod-dev' }),
    apiKey: node.apiKey,
    plainUrl: node.url,
    url: `https://${node.client}`,
    ca: await readFile(node.ca),
  }
}
