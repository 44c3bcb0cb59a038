// A Rust device that can also write in groups: the terminal client, `synod chat`, with piped input.

import { execFile, spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { cluster, onCleanup, passwordOf } from './harness.mjs'

const BINARY = process.env.SYNOD_BINARY ?? 'synod'

/**
 * Signs in a new device of a user whose password is `passwordOf(name)`. The terminal client only
 * runs between calls of `open` and `close`.
 */
export async function terminalDevice(name) {
  const env = { ...process.env, XDG_CONFIG_HOME: cluster.data, SYNOD_CTX: 'test' }
  const session = ['--token-file', join(cluster.data, `terminal-${randomUUID()}.json`)]
  const login = promisify(execFile)(BINARY, ['login', name, ...session], { env })
  login.child.stdin.end(`${passwordOf(name)}\n`)
  await login
  let child
  let closed
  onCleanup(() => child?.kill('SIGKILL'))
  const device = {
    /** What all runs have printed. */
    output: '',
    /** Starts chatting with a user or in a group. */
    open(to) {
      child = spawn(BINARY, ['chat', to, ...session], { env })
      closed = once(child, 'close')
      for (const stream of [child.stdout, child.stderr])
        stream.setEncoding('utf8').on('data', (chunk) => (device.output += chunk))
    },
    send: (text) => void child.stdin.write(`${text}\n`),
    async close() {
      child.stdin.end()
      const [code] = await closed
      if (code !== 0) throw new Error(`${name}'s terminal exited with ${code}:\n${device.output}`)
    },
  }
  return device
}
