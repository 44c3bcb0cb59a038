// The harness of the browser tests. One process starts one cluster, proxy and browser, and runs the
// scenarios of all files in `scenarios/` one after the other; see `chat.test.mjs`.
//
// For each user, a scenario should use the cheapest kind that is enough for what it tests:
// `account` (REST calls only), `peer` (the SDK in this process) or `join` (a browser context, by
// far the most expensive). The harness closes them afterwards, and fails the scenario if a page
// logged an error. All scenarios share the cluster, so each needs user names of its own, and must
// undo any settings that it changes.

import assert from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { createRequire } from 'node:module'
import { basename } from 'node:path'
import { after, before, describe, test } from 'node:test'
import { openBrowser } from './browser.mjs'
import { startCluster } from './cluster.mjs'
import { startRustPeer } from './e2ee_peer.mjs'
import { connectPeer } from './peer.mjs'
import { openApp, passwordOf } from './people.mjs'
import { startProxy } from './proxy.mjs'
import { until } from './until.mjs'

export { axe, DESKTOP, inspect, PHONE, screenshot } from './browser.mjs'
export { passwordOf } from './people.mjs'
export { until } from './until.mjs'

const SCENARIO_TIMEOUT_MS = 120_000
/** Suites run at the same time, so each has its own ports. */
const PORT_OFFSETS = { chromium: 0, firefox: 30 }
/** Messages in one frame of `sendBulk`. */
const BULK_FRAME_MAX = 250
/**
 * The `WebSocket` class of `undici`, which the SDK uses too. Node.js 20 has no global `WebSocket`.
 */
const { WebSocket } = createRequire(new URL('../../../../typescript/', import.meta.url))('undici')

/** Set while scenarios run. */
export let cluster
export let proxy
export let browser
const scenarios = []
let people = []
const cleanups = []

/**
 * Declares a scenario. Scenarios with `killsNodes` run last, and each of them starts with all nodes
 * alive.
 */
export function scenario(name, run, { killsNodes = false } = {}) {
  scenarios.push({ name, run, killsNodes })
}

/** Registers a function that runs when the current scenario ends. */
export function onCleanup(cleanup) {
  cleanups.push(cleanup)
}

/** Creates a user, and returns the SDK's backend client acting as that user. */
export async function account(name, fields) {
  await cluster.backend.putUser(name, fields)
  return cluster.backend.asUser(name)
}

/** Creates a user with a connected client in this process; see `peer.mjs`. */
export async function peer(name) {
  await account(name)
  return peerDevice(name)
}

/** Connects another client of an existing user in this process. */
export async function peerDevice(name) {
  const connected = await connectPeer(cluster, name)
  onCleanup(() => connected.client.close())
  return connected
}

/** Starts a Rust device of an existing user, in a conversation with `other`. */
export async function rustDevice(name, other) {
  const device = await startRustPeer(cluster, name, other)
  onCleanup(device.stop)
  return device
}

/** Opens the app in a new browser context, signed out. For the options, see `openApp`. */
export async function visit(name, { url = proxy.url, ...options } = {}) {
  const person = await openApp(browser, url, name, options)
  people.push(person)
  onCleanup(() => person.context.close())
  return person
}

/** Creates a user with the password `passwordOf(name)`, and signs it in to a new browser context. */
export async function join(name, options) {
  const [person] = await Promise.all([
    visit(name, options),
    account(name, { password: passwordOf(name) }),
  ])
  await person.signIn()
  return person
}

/** Opens another browser context, and signs in to it as a user whom `join` has created. */
export async function newDevice({ name }, options) {
  const person = await visit(name, options)
  await person.signIn()
  return person
}

/** Sends a request as a user, for routes that the backend client lacks. Returns the response. */
export async function fetchAs(name, path, { headers, ...init } = {}) {
  const { accessToken } = await cluster.backend.createSession(name)
  return fetch(new URL(path, proxy.url), {
    ...init,
    headers: { authorization: `Bearer ${accessToken}`, ...headers },
  })
}

/**
 * Sends many direct messages from one user to another, in order, and waits until they are stored.
 * Each item is either a text, or an object with a message's raw JSON fields.
 */
export async function sendBulk(from, to, items) {
  const { accessToken } = await cluster.backend.createSession(from)
  const socket = new WebSocket(`ws://127.0.0.1:${cluster.ports[0] + 3}/chat?encoding=text`)
  await until('the socket is open', () => socket.readyState === WebSocket.OPEN)
  socket.send(JSON.stringify({ token: accessToken }))
  const payload = items.map((item) => ({
    receiverId: to,
    messageId: crypto.randomUUID(),
    timestamp: '',
    ...(typeof item === 'string' ? { messageText: item } : item),
  }))
  // Count the distinct message ids that have `receivedServer` set. Counting status items would be
  // wrong, because every later status of a message has that flag set again.
  const stored = new Set()
  socket.onmessage = ({ data }) => {
    for (const item of JSON.parse(data).payload ?? [])
      if (item.receivedServer) stored.add(item.messageId)
  }
  for (let sent = 0; sent < payload.length; sent += BULK_FRAME_MAX) {
    const frame = payload.slice(sent, sent + BULK_FRAME_MAX)
    socket.send(JSON.stringify({ connection_id: '', payload: frame }))
    await until('the messages are stored', () =>
      frame.every(({ messageId }) => stored.has(messageId)),
    )
  }
  socket.close()
}

/**
 * Runs in a page. Triggers the page's own preloading of modules, and resolves once the scripts and
 * their styles have loaded.
 */
async function loadModules() {
  dispatchEvent(new Event('pointermove'))
  const scripts = document.querySelectorAll('link[rel=kept][href$=".js"]')
  await Promise.all([...scripts].map(({ href }) => import(href)))
  const loading = [...document.querySelectorAll('link[rel=stylesheet]')].filter(
    ({ sheet }) => !sheet,
  )
  await Promise.all(
    loading.map((link) => new Promise((done) => link.addEventListener('load', done))),
  )
}

/**
 * Takes all browsers offline, and waits until each page has noticed. Without that wait, a message
 * that is written while the page is disconnecting might still be sent.
 */
export async function goOffline() {
  // Load the page's lazy modules before going offline. Normally the service worker caches them, but
  // most scenarios block the service worker.
  for (const { page } of people) await page.evaluate(loadModules)
  for (const { context } of people) await context.setOffline(true)
  proxy.cut()
  for (const { page } of people)
    await page
      .getByRole('button', { name: 'Try now', includeHidden: true })
      .waitFor({ state: 'attached' })
}

/** Brings all browsers online. The `online` event makes each page reconnect immediately. */
export async function goOnline() {
  proxy.restore()
  for (const { context } of people) await context.setOffline(false)
}

/** Runs all scenarios in `chromium` or `firefox`, or only those of the subjects in `selected`. */
export async function runScenarios(selected, browserName) {
  const directory = new URL('../scenarios/', import.meta.url)
  const files = new Map(
    readdirSync(directory)
      .sort()
      .map((file) => [basename(file, '.mjs'), new URL(file, directory)]),
  )
  for (const subject of selected)
    if (!files.has(subject))
      throw new Error(`no subject ${subject}: choose from ${[...files.keys()]}`)
  for (const [subject, url] of files) {
    await import(url)
    for (const declared of scenarios) declared.subject ??= subject
  }
  assertDistinctUsers()
  const chosen = scenarios.filter(
    ({ subject }) => selected.length === 0 || selected.includes(subject),
  )
  describe(`the chat page in ${browserName}`, () => {
    before(async () => {
      browser = await openBrowser(browserName)
      cluster = await startCluster(PORT_OFFSETS[browserName])
      proxy = await startProxy(cluster.ports)
    })
    after(async () => {
      await browser?.close()
      proxy?.stop()
      await cluster?.stop()
    })
    for (const { subject, name, run, killsNodes } of chosen.toSorted(
      (one, other) => one.killsNodes - other.killsNodes,
    )) {
      test(`${subject}: ${name}`, { timeout: SCENARIO_TIMEOUT_MS }, (context) => {
        context.after(cleanUp)
        return runOne(run, killsNodes)
      })
    }
  })
}

async function runOne(run, killsNodes) {
  if (killsNodes) await cluster.prepareForFailure()
  try {
    await run()
  } catch (error) {
    for (const { name, page, errors } of people) {
      const shown = await page
        .locator('body')
        .ariaSnapshot({ timeout: 2_000 })
        .catch(() => 'nothing')
      console.log(`${name}'s page shows:\n${shown.slice(-3_000)}\n${errors.join('\n')}`)
    }
    console.log(`The nodes logged:\n${cluster.log().slice(-2_000)}`)
    throw error
  }
  for (const { name, errors } of people)
    assert.deepEqual(errors, [], `${name}'s browser logged errors: ${errors}`)
}

async function cleanUp() {
  people = []
  proxy.restore()
  proxy.acceptsConnections = true
  proxy.served = []
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup()
  proxy.dropConnections()
}

/**
 * Checks that no two scenarios use the same user name. It reads the names from the source files, so
 * that a clash is found even when only one scenario runs.
 */
function assertDistinctUsers() {
  const owners = new Map()
  for (const { name, run } of scenarios) {
    for (const [, user] of String(run).matchAll(/(?<![.\w])(?:join|peer|account)\('([^']+)'/g)) {
      assert.equal(
        owners.get(user) ?? name,
        name,
        `"${name}" needs another name for ${user}, a user of "${owners.get(user)}"`,
      )
      owners.set(user, name)
    }
  }
}
