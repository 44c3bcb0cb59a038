// Measures how a page processes the messages that arrived while it was closed. On a busy machine,
// counts and CPU times are comparable between runs, but the elapsed time is not.

import { keyPackageCount, waitForKeyPackages } from '../support/encryption.mjs'
import {
  account,
  browser,
  cluster,
  join,
  newDevice,
  peer,
  scenario,
  sendBulk,
  until,
} from '../support/harness.mjs'

const MESSAGES = Number(process.env.SYNOD_MESSAGES ?? 3_000)
/**
 * The encrypted scenario uses fewer messages, because a device sends encrypted messages one at a
 * time.
 */
const ENCRYPTED_MESSAGES = Number(process.env.SYNOD_ENCRYPTED_MESSAGES ?? 500)
const CATCH_UP_TIMEOUT_MS = 100_000

const texts = (count) =>
  Array.from({ length: count }, (_, at) => `This is message ${at + 1}, which has a usual length.`)

scenario(`${MESSAGES} plaintext messages`, async () => {
  const [first] = await Promise.all([join('ada'), account('abe')])
  const second = await newDevice(first)
  for (const device of [first, second]) await closePage(device)
  await sendBulk('abe', 'ada', texts(MESSAGES))
  await measure('plaintext, with the list open', first, '', MESSAGES)
  await measure('plaintext, with the conversation open', second, '#@abe', MESSAGES)
})

scenario(`${ENCRYPTED_MESSAGES} encrypted messages`, async () => {
  const [person, writer] = await Promise.all([join('cy'), peer('cal')])
  await waitForKeyPackages(person, 'cal')
  await writer.client.encryption.enable({ kind: 'direct', name: 'cy' })
  let last = await writer.send('cy', 'the keys work')
  await person.openDirect('cal')
  await person.sees('the keys work')
  await closePage(person)
  for (const text of texts(ENCRYPTED_MESSAGES)) last = await writer.send('cy', text)
  await measure('encrypted, with the conversation open', person, '#@cal', last.seq)
})

async function closePage(person) {
  await until('the page has connected', () => keyPackageCount(person, person.name))
  await person.page.goto(`${person.url}icon.svg`)
}

/** Loads the page, and reports what happened from its first connection until it had stored the message `last`. */
async function measure(title, { page, url }, hash, last) {
  const session = await browser.newBrowserCDPSession()
  let before
  await page.exposeFunction('onConnecting', () => {
    before = cpuSeconds(session)
  })
  await page.addInitScript(instrument, last)
  await page.goto(url + hash)
  const counts = await until(
    'the messages are stored',
    () => page.evaluate(() => globalThis.result),
    CATCH_UP_TIMEOUT_MS,
    100,
  )
  const start = await before
  const end = await cpuSeconds(session)
  const cpu = {}
  for (const [id, { type, seconds }] of end)
    cpu[`CPU ms, ${type}`] =
      (cpu[`CPU ms, ${type}`] ?? 0) + 1_000 * (seconds - (start.get(id)?.seconds ?? 0))
  await page.close()
  console.log(title)
  for (const [name, value] of Object.entries({ ...counts, ...cpu }))
    console.log(`${String(Math.round(value)).padStart(8)}  ${name}`)
}

/** Returns the CPU time so far of each process. Chromium's `browser` process runs IndexedDB. */
async function cpuSeconds(session) {
  const { processInfo } = await session.send('SystemInfo.getProcessInfo')
  const nodes = await Promise.all(
    cluster.ports.map(async (port) => {
      const metrics = await (await fetch(`http://127.0.0.1:${port + 2}/metrics`)).text()
      return [
        `node ${port}`,
        {
          type: 'nodes',
          seconds: Number(/^process_cpu_seconds_total\S* (\S+)/m.exec(metrics)?.[1]),
        },
      ]
    }),
  )
  return new Map([
    ...processInfo.map(({ id, type, cpuTime }) => [id, { type, seconds: cpuTime }]),
    ...nodes,
  ])
}

/** Runs in the page, before the app. It sets `result`. */
function instrument(last) {
  const counts = {}
  const count = (name, more = 1) => {
    counts[name] = (counts[name] ?? 0) + more
  }
  const wrap = (owner, method, onCall) => {
    const original = owner[method]
    owner[method] = function (...args) {
      onCall(args, this)
      return original.apply(this, args)
    }
  }
  let startedAt
  globalThis.WebSocket = class extends WebSocket {
    constructor(...args) {
      super(...args)
      if (startedAt === undefined) void globalThis.onConnecting()
      startedAt ??= performance.now()
      count('connections')
      this.addEventListener('message', ({ data }) => {
        count('frames received')
        // Record when the last large frame arrives. That shows how long the node took to send the
        // missed messages.
        if (data.byteLength > 2_000)
          counts['ms until the last large frame'] = performance.now() - startedAt
      })
    }
  }
  wrap(WebSocket.prototype, 'send', () => count('frames sent'))
  wrap(globalThis, 'fetch', ([resource]) => {
    if (String(resource).includes('/v1/conversations?')) count('list requests')
  })
  wrap(IDBDatabase.prototype, 'transaction', ([, mode]) => count(`IndexedDB transactions, ${mode}`))
  for (const method of ['get', 'getAll', 'openCursor'])
    wrap(IDBObjectStore.prototype, method, () => count('IndexedDB reads'))
  wrap(IDBCursor.prototype, 'continue', () => count('IndexedDB reads'))
  wrap(IDBObjectStore.prototype, 'put', ([row], table) => {
    count('IndexedDB writes')
    if (table.name !== 'conversations' || !(row.announced >= last)) return
    table.transaction.addEventListener('complete', () => {
      counts['ms until stored'] ??= performance.now() - startedAt
      // Wait until the page is idle, so that the counts include the rendering that follows the
      // write.
      requestIdleCallback(() => {
        globalThis.result ??= Object.fromEntries(Object.entries(counts).sort())
      })
    })
  })
  new MutationObserver((records) => {
    count('DOM updates')
    count(
      'messages rendered',
      records
        .flatMap(({ addedNodes }) => [...addedNodes])
        .filter(({ localName }) => localName === 'article').length,
    )
  }).observe(document, { childList: true, characterData: true, subtree: true })
}
