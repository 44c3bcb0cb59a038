// Drives a Rust client device through the `e2ee_peer` program, which `SYNOD_E2EE_PEER` names.

import { spawn } from 'node:child_process'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { until } from './until.mjs'

/** Starts a new device of the existing user `name`, in a conversation with `peer`. */
export async function startRustPeer(cluster, name, peer) {
  const session = await cluster.backend.createSession(name, { deviceName: 'a Rust device' })
  const file = join(cluster.data, `e2ee_peer-${session.deviceId}`)
  await writeFile(
    `${file}.json`,
    JSON.stringify({
      nodes: cluster.ports.map((port) => `127.0.0.1:${port}`),
      ca: cluster.ca,
      peer,
      user: name,
      device: session.deviceId,
      access: session.accessToken,
      refresh: session.refreshToken,
      store: `${file}.db`,
    }),
  )
  const child = spawn(process.env.SYNOD_E2EE_PEER ?? 'e2ee_peer', [`${file}.json`], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  const output = []
  createInterface({ input: child.stdout }).on('line', (line) => output.push(JSON.parse(line)))
  const waitForOutput = async (predicate) => {
    await until(
      () => `${name}'s device prints the expected line; output so far: ${JSON.stringify(output)}`,
      () => output.some(predicate),
    )
    return output.find(predicate)
  }
  return {
    output,
    waitForOutput,
    send(line) {
      child.stdin.write(`${line}\n`)
    },
    receives: (text) => waitForOutput((one) => one.received === text),
    /**
     * Sends a command line to the program, and returns the first output after it that has `field`.
     * Throws if the command fails.
     */
    async run(line, field) {
      const earlier = new Set(output)
      child.stdin.write(`${line}\n`)
      const result = await waitForOutput(
        (one) => !earlier.has(one) && (field in one || one.command === line),
      )
      if (result.error) throw new Error(`${line}: ${result.error}`)
      return result
    },
    async enableEncryption() {
      child.stdin.write('/encrypt\n')
      await waitForOutput((one) => one.encrypted)
    },
    async number() {
      output.splice(0, output.length, ...output.filter((one) => !('number' in one)))
      child.stdin.write('/number\n')
      return (await waitForOutput((one) => 'number' in one)).number
    },
    signal(name) {
      child.kill(name)
    },
    stop() {
      child.kill('SIGKILL')
    },
  }
}
