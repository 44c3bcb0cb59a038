// One scenario for the Kotlin, Swift and Python packages, against a real cluster and a real
// browser. `cargo xtask bindings test` builds the programs, and passes their commands in
// `SYNOD_PROGRAMS`.
//
// Each program is a user who chats with the user `web` in the browser. The program is started three
// times with the same directory, and prints a word whenever this test has to act.
//
// 1. `first`: A wrong password gives a typed error, and the program then signs in with a token. Its
//    conversation list and timeline show "hello". The program turns encryption on, and a file is
//    sent in each direction. The program's node is killed, and the program answers the next message
//    as a bot.
// 2. `offline`: No node runs. The program shows its stored messages, and queues a message with a
//    file. It cancels its wait for that message to be sent, and is then killed.
// 3. `last`: The cluster is back, and the queued message arrives once.

import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { openBrowser } from '../../web/tests/browser/support/browser.mjs'
import { startCluster } from '../../web/tests/browser/support/cluster.mjs'
import { openApp, passwordOf } from '../../web/tests/browser/support/people.mjs'
import { until } from '../../web/tests/browser/support/until.mjs'

/** For each language, the program to run and its first arguments. */
const PROGRAMS = Object.entries(JSON.parse(process.env.SYNOD_PROGRAMS))
/** Three segments of an encrypted file. */
const FILE = randomBytes(2_500_000)
/** Allows for the start of a JVM on a busy machine. */
const PROGRAM_TIMEOUT_MS = 60_000

let cluster
let browser
let web
const children = []

function start(user, [program, ...args], phase) {
  const options = { cwd: join(cluster.data, user), stdio: ['ignore', 'pipe', 'inherit'] }
  const child = spawn(program, [...args, phase, cluster.urls[0], user], options)
  children.push(child)
  let output = ''
  child.stdout.on('data', (chunk) => (output += chunk))
  const waitUntil = (what, condition) =>
    until(
      `${user} ${what}`,
      () => {
        assert(!child.exitCode && !child.signalCode, `${user} has failed`)
        return condition()
      },
      PROGRAM_TIMEOUT_MS,
    )
  return {
    user,
    prints: (word) => waitUntil(`prints ${word}`, () => output.includes(word)),
    exits: () => waitUntil('exits', () => child.exitCode === 0),
    kill: () => child.kill('SIGKILL') && once(child, 'exit'),
  }
}

const startAll = (phase) => PROGRAMS.map(([user, command]) => start(user, command, phase))

async function open(user) {
  await web.openDirect(user)
  await web.page.getByRole('textbox', { name: `Message to ${user}` }).waitFor()
}

async function assertBrowserDownloads(text) {
  const downloading = web.page.waitForEvent('download')
  await web.message(text).getByRole('button', { name: 'sent.bin' }).click()
  assert(FILE.equals(await readFile(await (await downloading).path())), 'the file is intact')
}

before(async () => {
  browser = await openBrowser()
  cluster = await startCluster(0)
  await cluster.backend.putUser('web', { password: passwordOf('web') })
  for (const [user] of PROGRAMS) {
    await cluster.backend.putUser(user, { password: passwordOf(user) })
    const session = JSON.stringify(await cluster.backend.createSession(user))
    await mkdir(join(cluster.data, user))
    const files = { 'ca.pem': cluster.ca, 'session.json': session, 'sent.bin': FILE }
    for (const [name, content] of Object.entries(files))
      await writeFile(join(cluster.data, user, name), content)
  }
  web = await openApp(browser, cluster.plainUrl(2), 'web')
  await web.signIn()
})

after(async () => {
  for (const child of children) child.kill('SIGKILL')
  await browser?.close()
  await cluster?.stop()
})

test('each language chats with a browser, encrypted and through the death of its node', async () => {
  const programs = startAll('first')
  for (const { user, prints } of programs) {
    await prints('ready')
    await open(user)
    await web.send('hello')
    await web.sees('my file')
    await assertBrowserDownloads('my file')
    const file = { name: 'reply.bin', mimeType: 'application/octet-stream', buffer: FILE }
    await web.page.locator('input[type="file"]').setInputFiles(file)
    await web.send('your file')
    await prints('downloaded')
    assert(FILE.equals(await readFile(join(cluster.data, user, 'received.bin'))))
    await web.seesState('your file', 'read')
    const path = { conversation: await conversationOf(user) }
    const stored = await cluster.backend
      .asUser(user)
      .request('get', '/v1/conversations/{conversation}/messages', { path })
    assert.doesNotMatch(JSON.stringify(stored), /my file|your file|sent\.bin|#key=/)
  }
  await cluster.prepareForFailure()
  await cluster.kill(1)
  for (const { user, exits } of programs) {
    await open(user)
    await web.send('after the kill')
    await web.sees('still here')
    await exits()
  }
})

test('each language starts offline, and what it queued survives a kill', async () => {
  await Promise.all([2, 3].map(cluster.kill))
  for (const { user, prints, kill } of startAll('offline')) {
    await prints('queued')
    await kill()
    await rm(join(cluster.data, user, 'sent.bin'))
  }
  await cluster.prepareForFailure()
  for (const { exits } of startAll('last')) await exits()
  await web.page.reload()
  for (const [user] of PROGRAMS) {
    await open(user)
    await web.sees('written offline')
    assert.equal(await web.message('written offline').count(), 1)
    await assertBrowserDownloads('written offline')
  }
})

async function conversationOf(user) {
  const { conversations } = await cluster.backend.asUser(user).request('get', '/v1/conversations')
  return conversations[0].conversationId
}
