// Runs a real three-node cluster with default settings, set up as an operator would.
//
// `SYNOD_BINARY` names the executable. The cluster uses thirty ports above `SYNOD_PORT_BASE`. On an
// overloaded machine, set `SYNOD_SHARDS` to lower the number of shards, which reduces the work that
// idle nodes do.

import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { mkdir, mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { createServerClient } from '@synod/sdk/server'
import { until } from './until.mjs'

const BINARY = process.env.SYNOD_BINARY ?? 'synod'
const PORT_BASE = Number(process.env.SYNOD_PORT_BASE ?? 17_700)
const SHARDS = process.env.SYNOD_SHARDS
/**
 * The only change to the default settings. It lets the cluster send push notifications to a server
 * on this machine, where the scenarios receive them.
 */
const LOCAL_PUSH = ['[push]', 'allow_plain = true', 'allow_private = true']
const NODES = [1, 2, 3]
/** Allows for bootstrapping on a busy machine. */
const STARTUP_TIMEOUT_MS = 120_000

/** Starts a cluster that ends with this process. Nodes are numbered from 1. */
export async function startCluster(portOffset) {
  const data = await mkdtemp(join(tmpdir(), 'synod-web-'))
  const ports = NODES.map((node) => PORT_BASE + portOffset + 10 * (node - 1))
  const config = (node) => join(data, `node-${node}`, 'node.toml')
  const plainUrl = (node) => `http://localhost:${ports[node - 1] + 3}/`
  const env = { ...process.env, XDG_CONFIG_HOME: data, SYNOD_CTX: 'test' }
  const synod = async (...args) => (await promisify(execFile)(BINARY, args, { env })).stdout
  const processes = new Map()
  let log = ''
  process.once('exit', () => {
    for (const child of processes.values()) child.kill('SIGKILL')
    rmSync(data, { recursive: true, force: true, maxRetries: 5 })
  })
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))

  async function start(node, ...args) {
    const child = spawn(BINARY, ['start', '--config', config(node), ...args], { env })
    processes.set(node, child)
    for (const stream of [child.stdout, child.stderr])
      stream.on('data', (chunk) => {
        log = (log + chunk).slice(-10_000)
      })
    await until(
      () => `node ${node} is ready:\n${log}`,
      () => {
        if (child.exitCode !== null) throw new Error(`node ${node} did not start:\n${log}`)
        return fetch(`http://127.0.0.1:${ports[node - 1] + 3}/readyz`).then(
          ({ ok }) => ok,
          () => false,
        )
      },
      STARTUP_TIMEOUT_MS,
    )
  }
  async function kill(node) {
    const child = processes.get(node)
    processes.delete(node)
    if (child?.kill('SIGKILL')) await once(child, 'exit')
  }
  async function stop() {
    await Promise.all(NODES.map(kill))
    await rm(data, { recursive: true, force: true })
  }
  /**
   * Waits until the shards are replicated. It checks each shard's voters directly, because
   * `synod health` would also report the delays that a busy machine causes.
   */
  async function waitUntilReplicated() {
    const token = (await readFile(join(data, 'synod', 'contexts', 'test.operator'), 'utf8')).trim()
    let report = ''
    await until(
      () => `every shard has a leader and three voters:\n${report}`,
      async () => {
        const response = await fetch(`${plainUrl(1)}v1/cluster/shards`, {
          headers: { authorization: `Bearer ${token}` },
        })
        report = await response.text()
        const isReplicated = ({ leader, moving, votersInForce }) =>
          leader && !moving && votersInForce.length === NODES.length
        return response.ok && JSON.parse(report).shards.every(isReplicated)
      },
      STARTUP_TIMEOUT_MS,
      500,
    )
  }

  try {
    for (const node of NODES) {
      const listen = ['client', 'peer', 'operations', 'plain'].map(
        (name, at) => `${name} = "127.0.0.1:${ports[node - 1] + at}"`,
      )
      await mkdir(join(data, `node-${node}`))
      const shards = SHARDS && node === 1 ? ['[cluster]', `shards = ${SHARDS}`] : []
      await writeFile(
        config(node),
        ['data = "data"', '[listen]', ...listen, ...shards, ...LOCAL_PUSH].join('\n'),
      )
    }
    const {
      client,
      ca: caFile,
      joinToken,
      claim,
    } = JSON.parse(await synod('init', '--config', config(1), '--json'))
    await start(1)
    await synod(
      'operator',
      'claim',
      claim,
      '--name',
      'test',
      '--addr',
      client,
      '--ca',
      caFile,
      '--ctx',
      'test',
    )
    const apiKey = (await synod('api-key', 'create', 'test')).trim()
    for (const node of NODES.slice(1)) await start(node, '--join', joinToken)
    const ca = await readFile(caFile, 'utf8')
    const urls = ports.map((port) => `https://127.0.0.1:${port}`)
    return {
      data,
      ports,
      urls,
      ca,
      apiKey,
      kill,
      stop,
      /** Returns the end of the nodes' output. */
      log: () => log,
      /** The address at which a node serves its embedded page, without TLS. */
      plainUrl,
      /** Runs a command as an operator, and returns its output. */
      synod,
      /** The SDK's backend client, with an API key that has all scopes. */
      backend: createServerClient({ url: urls, ca, apiKey }),
      /**
       * Restarts the nodes that were killed, and waits until the cluster can survive the loss of
       * one node.
       */
      async prepareForFailure() {
        await Promise.all(NODES.filter((node) => !processes.has(node)).map((node) => start(node)))
        await waitUntilReplicated()
      },
    }
  } catch (error) {
    await stop()
    throw error
  }
}
