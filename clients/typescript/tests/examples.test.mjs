// Tests the steps of docs/guides/add-chat.md and of the pages of the three example products.
//
// In a temporary directory, it packs the packages, installs them into copies of the examples, and
// runs those against `synod dev`. If `SYNOD_SCREENSHOTS` names a directory, screenshots of the
// pages are saved there.

import assert from 'node:assert/strict'
import { cp, mkdtemp, readdir, readFile, rm, writeFile } from 'node:fs/promises'
import { existsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import { createServerClient } from '@synod/sdk/server'
import { chromium } from 'playwright-core'
import { build, createServer, preview } from 'vite'
import { testProducts } from './products.mjs'
import {
  BINARY,
  PORT_BASE,
  REPOSITORY,
  run,
  start,
  startNode,
  TIMEOUT_MS,
  until,
} from './support.mjs'

const NODE_PORT = PORT_BASE + 10
const APP_PORT = PORT_BASE + 15
const WEBHOOK_PORT = PORT_BASE + 16
const VITE_PORT = PORT_BASE + 17
const SECOND_NODE_PORT = PORT_BASE + 20
/** The first of three ports, one for each product. */
const PRODUCT_PORT = PORT_BASE + 25
const PRODUCTS = ['marketplace', 'support-inbox', 'assistant']
const DESKTOP = { width: 1100, height: 760 }
const PHONE = { width: 375, height: 700 }
const NAMES = { U01ANN: 'Ann', U02BEN: 'Ben', bot: 'Bot', support: 'Support' }
const SDK = join(REPOSITORY, 'clients/typescript')
/**
 * The files of the examples. The Slack example is left out, because the guide runs it but does not
 * print its source.
 */
const FILES = (
  await run(join(REPOSITORY, 'clients/examples'), 'git', [
    'ls-files',
    ':!README.md',
    ':!slack-import',
    ':!*.png',
  ])
)
  .trim()
  .split('\n')
  .filter((name) => existsSync(join(REPOSITORY, 'clients/examples', name)))
const readGuide = (name) => readFile(join(REPOSITORY, `docs/guides/${name}.md`), 'utf8')
const GUIDE = await readGuide('add-chat')

const withTestPorts = (text) =>
  text
    .replaceAll(':3000', `:${APP_PORT}`)
    .replace(/\b301(\d)\b/g, (_, offset) => PRODUCT_PORT + Number(offset))
    .replace(/:740(\d)/g, (_, offset) => `:${NODE_PORT + Number(offset)}`)

test('the guides have every file of the examples, word for word', async () => {
  const guides = [GUIDE, ...(await Promise.all(PRODUCTS.map(readGuide)))].join('\n')
  const shown = [...guides.matchAll(/`([^`\n]+)`:\n\n```\w+\n(.*?)^```$/gms)].map(
    ([, name, text]) => [name, text],
  )
  // The Python guide calls its file just `bot.py`, because its readers work in a directory of their
  // own. Add that file under its path in the examples.
  const [, bot] = /`bot\.py`.*?^```python\n(.*?)^```$/ms.exec(await readGuide('python'))
  shown.push(['python-bot/bot.py', bot])
  const actual = await Promise.all(
    FILES.map(async (name) => [
      name,
      await readFile(join(REPOSITORY, 'clients/examples', name), 'utf8'),
    ]),
  )
  assert.deepEqual(Object.fromEntries(shown), Object.fromEntries(actual))
  assert.ok(Object.fromEntries(actual)['app/index.html'].split('\n').length < 30)
  for (const product of PRODUCTS) {
    const texts = actual.filter(([name]) => name.startsWith(product)).map(([, text]) => text)
    assert.ok(texts.join('').split('\n').length < 150, product)
  }
})

describe('the examples', { timeout: 10 * TIMEOUT_MS }, () => {
  const processes = []
  const errors = []
  let directory
  let node
  let browser
  let ann

  async function launch(example, program, args, ready, env = {}) {
    const child = start(join(directory, example), program, args, {
      SYNOD_URL: node.plainUrl,
      SYNOD_TLS_URL: node.url,
      SYNOD_API_KEY: node.apiKey,
      ...env,
    })
    processes.push(child)
    await child.prints(ready)
    return child
  }
  const startBot = () => launch('bot', process.execPath, ['bot.js'], 'The bot is running')

  async function open(url) {
    const page = await browser.newPage({ viewport: DESKTOP, ignoreHTTPSErrors: true })
    // Block the web font that the trial identity provider's form requests.
    await page.route('https://fonts.googleapis.com/**', (route) => route.abort())
    page.setDefaultTimeout(TIMEOUT_MS)
    page.on('pageerror', (error) => errors.push(String(error)))
    page.on('console', (line) => {
      if (/^synod:/.test(line.text()) && line.type() === 'error') errors.push(line.text())
    })
    await page.goto(withTestPorts(url))
    return page
  }

  async function screenshot(page, name) {
    if (!process.env.SYNOD_SCREENSHOTS) return
    for (const [size, viewport] of Object.entries({ phone: PHONE, desktop: DESKTOP })) {
      await page.setViewportSize(viewport)
      await page.screenshot({ path: join(process.env.SYNOD_SCREENSHOTS, `${name}-${size}.png`) })
    }
  }

  async function logIn(name) {
    const page = await open('https://localhost:3000/')
    await page.locator('[name=login]').fill(name)
    await page.locator('[name=password]').fill('any')
    await page.getByRole('button', { name: 'Sign-in' }).click()
    await page.getByRole('button', { name: 'Continue' }).click()
    await page.getByRole('button', { name: /^general/ }).click()
    return page
  }

  async function write(page, to, text) {
    await page.getByRole('button', { name: 'New conversation' }).click()
    await page.locator('.picker input').fill(to)
    await page.keyboard.press('Enter')
    await page.getByRole('button', { name: 'Start conversation' }).click()
    await page.getByRole('textbox', { name: `Message to ${NAMES[to] ?? to}` }).fill(text)
    await page.keyboard.press('Enter')
    await page.locator('article.own[id]', { hasText: text }).waitFor()
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'synod-examples-'))
    await cp(join(REPOSITORY, 'clients/examples'), directory, {
      recursive: true,
      filter: (path) => !/node_modules|\.venv/.test(path),
    })
    for (const path of FILES.map((name) => join(directory, name)))
      await writeFile(path, withTestPorts(await readFile(path, 'utf8')))
    const config = await readFile(join(directory, 'auth.toml'), 'utf8')
    await run(directory, 'sh', ['-c', /^openssl [^`]*/m.exec(GUIDE)[0]])
    const installJavaScript = async () => {
      await run(SDK, 'npm', ['pack', '--pack-destination', directory])
      await run(join(REPOSITORY, 'clients/web'), 'npm', [
        'run',
        'pack:elements',
        '--',
        '--pack-destination',
        directory,
      ])
      for (const example of ['app', 'bot', 'slack-import', ...PRODUCTS])
        await run(join(directory, example), 'npm', ['install', '--prefer-offline', '--no-audit'])
    }
    const installPython = async () => {
      await run(join(directory, 'python-backend'), 'python3', ['-m', 'venv', '.venv'])
      await run(join(directory, 'python-backend'), '.venv/bin/pip', [
        'install',
        '-r',
        'requirements.txt',
      ])
    }
    const results = await Promise.allSettled([
      startNode(directory, NODE_PORT, config).then((started) => {
        node = started
      }),
      installJavaScript(),
      installPython(),
    ])
    for (const { reason } of results) assert.ifError(reason)
    const lines = await run(join(directory, 'slack-import'), process.execPath, [
      'convert.js',
      'sample',
    ])
    await writeFile(join(directory, 'slack.jsonl'), lines)
    await node.command('import', 'slack.jsonl')
    await launch('app', 'npm', ['start'], 'Open http')
    browser = await chromium.launch({
      executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
      args: ['--no-sandbox', '--disable-gpu'],
    })
    ann = await logIn('U01ANN')
  })
  after(async () => {
    await browser?.close()
    await Promise.all([...processes, node].map((child) => child?.stop()))
    await rm(directory, { recursive: true, force: true })
  })

  test('the installed packages have their licences, and types under both module resolutions', async () => {
    const app = join(directory, 'app')
    const packages = ['../synod-sdk-0.3.0.tgz', '../synod-elements-0.3.0.tgz']
    await run(app, 'npm', ['install', '--prefer-offline', '--no-audit', ...packages])
    for (const name of ['sdk', 'elements'])
      assert.ok((await readdir(join(app, 'node_modules/@synod', name))).includes('LICENSE'))
    // The package must also be importable outside a browser, because server-side rendering imports
    // the elements too.
    await run(app, process.execPath, ['--eval', "import('@synod/elements')"])
    for (const name of ['sdk', 'elements']) {
      const path = join(app, 'node_modules/@synod', name, 'dist/e2ee/THIRD-PARTY-LICENSES.md')
      assert.match(await readFile(path, 'utf8'), /Rust crates|openmls/)
    }
    const sources = ['types.ts', 'element-types.tsx']
    for (const name of sources) await cp(join(SDK, 'tests', name), join(app, name))
    for (const name of ['@types/react', 'csstype'])
      await cp(join(SDK, 'node_modules', name), join(app, 'node_modules', name), {
        recursive: true,
      })
    for (const [module, resolution] of [
      ['nodenext', 'nodenext'],
      ['esnext', 'bundler'],
    ]) {
      const options = [
        '--noEmit',
        '--strict',
        '--skipDefaultLibCheck',
        '--target',
        'es2022',
        '--module',
        module,
        '--moduleResolution',
        resolution,
      ]
      await run(app, join(SDK, 'node_modules/.bin/tsc'), [
        ...options,
        '--jsx',
        'react-jsx',
        ...sources,
      ])
    }
  })

  test('the page shows the imported workspace, with names and without ids', async () => {
    await ann.getByRole('log').getByRole('button', { name: 'Ben', exact: true }).first().waitFor()
    await ann
      .getByText(/U01ANN|U02BEN/)
      .first()
      .waitFor({ state: 'detached' })
    await screenshot(ann, 'example')
  })

  test('two people chat with one file, and a backend writes to them with curl', async () => {
    const file = `file://${join(directory, 'chat.html')}`
    const alice = await open(file)
    await alice.getByText('Hello, alice').waitFor()
    const bob = await open(`${file}?user=bob`)
    await write(bob, 'alice', 'It works')
    await alice.getByRole('button', { name: /It works/ }).waitFor()
    await run(directory, 'sh', ['-c', withTestPorts(/^curl [^`]*/m.exec(GUIDE)[0])])
    await alice.getByRole('button', { name: /Hello from curl/ }).waitFor()
    await Promise.all([alice.close(), bob.close()])
  })

  test('`synod dev` prints that file, keeps its key, and serves only this machine', async () => {
    const other = join(directory, 'other')
    const args = ['dev', '--dir', other, '--port-base', SECOND_NODE_PORT]
    const env = { XDG_CONFIG_HOME: other }
    const file = await readFile(join(REPOSITORY, 'clients/examples/chat.html'), 'utf8')
    const page = file.replace(/:740(\d)/g, (_, offset) => `:${SECOND_NODE_PORT + Number(offset)}`)
    const keys = []
    for (const signal of ['SIGKILL', 'SIGINT']) {
      const dev = start(directory, BINARY, args, env)
      processes.push(dev)
      await dev.prints(page)
      keys.push(/API key +(\S+)/.exec(dev.output)[1])
      const url = `http://127.0.0.1:${SECOND_NODE_PORT + 4}/token?user=eve`
      assert.equal((await fetch(url, { headers: { origin: 'https://example.com' } })).status, 403)
      assert.equal((await (await fetch(url)).json()).userId, 'eve')
      await dev.stop(signal)
    }
    assert.equal(keys[0], keys[1])
    const config = join(other, 'node.toml')
    const text = await readFile(config, 'utf8')
    await writeFile(config, text.replace('client = "127.0.0.1', 'client = "0.0.0.0'))
    await assert.rejects(run(directory, BINARY, args, env), /listens only on loopback/)
  })

  testProducts({
    launch: (product) => launch(product, process.execPath, ['server.js'], 'Open http'),
    open,
    screenshot,
  })

  test('two people chat, and each browser is one device, also after a reload', async () => {
    const ben = await logIn('U02BEN')
    await write(ann, 'U02BEN', 'Lunch at noon?')
    await ben.getByText('Lunch at noon?').waitFor()
    await write(ben, 'U01ANN', 'See you there')
    await ann.locator('[data-state=read]', { hasText: 'Lunch at noon?' }).waitFor()
    await ann.reload()
    await ann.getByText('See you there').waitFor()
    await ben.close()
    await (await logIn('U01ANN')).close()
    const response = await fetch(`${node.plainUrl}/v1/sessions`, {
      headers: { authorization: `Bearer ${node.apiKey}`, 'synod-user': 'U01ANN' },
    })
    assert.equal((await response.json()).sessions.length, 2)
  })

  test('the bot streams its answer, and after a crash answers only what it missed', async () => {
    const answers = ann.locator('article', { hasText: 'one word at a time.' })
    const bot = await startBot()
    await Promise.all([ann.locator('.partial').waitFor(), write(ann, 'bot', 'Are you there?')])
    await answers.waitFor()
    await bot.stop('SIGKILL')
    await write(ann, 'bot', 'And now?')
    const restarted = await startBot()
    await ann.locator('.partial', { hasText: 'And now?' }).waitFor()
    await answers.filter({ hasText: 'And now?' }).waitFor()
    assert.equal(await answers.count(), 2)
    assert.equal(await restarted.stop('SIGINT'), 0)
  })

  test('the Python backend acts on signed webhooks only', async () => {
    const backend = await launch(
      'python-backend',
      '.venv/bin/python',
      ['backend.py'],
      'Waiting for events',
      { PORT: WEBHOOK_PORT },
    )
    await write(ann, 'support', 'Where is my order?')
    await ann.locator('.note', { hasText: 'we will be in touch' }).waitFor()
    await backend.prints('message.created U01ANN Where is my order?')
    const headers = {
      'webhook-id': '1',
      'webhook-timestamp': `${Math.floor(Date.now() / 1_000)}`,
      'webhook-signature': 'v1,AAAA',
    }
    assert.equal(
      (
        await fetch(`http://127.0.0.1:${WEBHOOK_PORT}/`, {
          method: 'POST',
          headers,
          body: '{"events":[]}',
        })
      ).status,
      401,
    )
  })

  test('an application that Vite bundles or serves encrypts with the SDK and the elements', async (t) => {
    const root = join(directory, 'app/bundled')
    await cp(join(SDK, 'tests/bundled'), root, { recursive: true })
    const options = { root, configFile: false, logLevel: 'error' }
    const address = { host: '127.0.0.1', port: VITE_PORT }
    await build(options)
    const servers = {
      built: await preview({ ...options, preview: address }),
      dev: await (await createServer({ ...options, server: address })).listen(),
    }
    t.after(() => Promise.all(Object.values(servers).map((server) => server.close())))
    const files = await readdir(join(root, 'dist/assets'))
    assert.equal(files.filter((name) => name.endsWith('.wasm')).length, 1, files.join())

    const backend = createServerClient({ url: node.plainUrl, apiKey: node.apiKey })
    t.after(() => backend.close())
    for (const [name, server] of Object.entries(servers)) {
      const users = [`${name}-sender`, `${name}-reader`]
      for (const user of users) await backend.putUser(user)
      const page = await browser.newPage({ ignoreHTTPSErrors: true })
      page.setDefaultTimeout(TIMEOUT_MS)
      await page.exposeFunction('createSession', (user) => backend.createSession(user))
      await page.goto(server.resolvedUrls.local[0])
      await page.evaluate((args) => globalThis.start(...args), [node.plainUrl, ...users])
      await until('the reader has a key package', () => page.evaluate(() => globalThis.encrypt()))
      await page.getByRole('log').getByText('Sealed by the SDK').waitFor()
      await page.getByRole('button', { name: 'Encrypted, not verified' }).waitFor()
      assert.equal(page.workers().length, 2, `${name}: each package runs the module in a worker`)
      await page.close()
    }
  })

  test('no page logged an error', () => {
    assert.deepEqual(errors, [])
  })
})
