// Follows docs/guides/add-chat.md in a temporary directory: packs the package, installs it into copies
// of the examples, and runs them against a node from `synod init`. If `SCREENSHOT` names a file, it
// gets a picture of the chat page.

import assert from 'node:assert/strict'
import { cp, mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import { chromium } from 'playwright-core'
import { PORT_BASE, REPOSITORY, run, start, startNode, TIMEOUT_MS } from './support.mjs'

const NODE_PORT = PORT_BASE + 10
const APP_PORT = PORT_BASE + 15
const WEBHOOK_PORT = PORT_BASE + 16
const SDK = join(REPOSITORY, 'clients/typescript')
/** The Slack example is not part of that guide. cluster.test.mjs runs it. */
const FILES = (
  await run(join(REPOSITORY, 'clients/examples'), 'git', [
    'ls-files',
    ':!README.md',
    ':!slack-import',
  ])
)
  .trim()
  .split('\n')

test('the guide has every file of the examples, word for word', async () => {
  const guide = await readFile(join(REPOSITORY, 'docs/guides/add-chat.md'), 'utf8')
  const shown = [...guide.matchAll(/`([^`\n]+)`:\n\n```\w+\n(.*?)^```$/gms)].map(
    ([, name, text]) => [name, text],
  )
  const actual = await Promise.all(
    FILES.map(async (name) => [
      name,
      await readFile(join(REPOSITORY, 'clients/examples', name), 'utf8'),
    ]),
  )
  assert.deepEqual(Object.fromEntries(shown), Object.fromEntries(actual))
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

  async function logIn(name) {
    const page = await browser.newPage({ viewport: { width: 800, height: 600 } })
    page.setDefaultTimeout(TIMEOUT_MS)
    page.on('pageerror', (error) => errors.push(String(error)))
    page.on('console', (line) => {
      if (/^synod:|React/.test(line.text()) && line.type() === 'error') errors.push(line.text())
    })
    await page.goto(`http://localhost:${APP_PORT}/`)
    await page.getByLabel('Email').fill(`${name}@example.com`)
    await page.getByLabel('Password').fill(`${name}-password`)
    await page.getByRole('button', { name: 'Log in' }).click()
    await page.getByText('is online').waitFor()
    return page
  }

  async function write(page, to, text) {
    await page.getByRole('button', { name: to }).click()
    await page.getByLabel(`Message to ${to}`).fill(text)
    await page.keyboard.press('Enter')
    await page.locator('.own', { hasText: `${text} ✓` }).waitFor()
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'synod-examples-'))
    for (const name of FILES)
      await cp(join(REPOSITORY, 'clients/examples', name), join(directory, name))
    const installJavaScript = async () => {
      await run(SDK, 'npm', ['pack', '--pack-destination', directory])
      for (const example of ['app', 'bot'])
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
      startNode(directory, NODE_PORT).then((started) => {
        node = started
      }),
      installJavaScript(),
      installPython(),
    ])
    for (const { reason } of results) assert.ifError(reason)
    await launch('app', 'npm', ['start'], 'Open http', { PORT: APP_PORT })
    browser = await chromium.launch({
      executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
      args: ['--no-sandbox', '--disable-gpu'],
    })
    ann = await logIn('ann')
  })
  after(async () => {
    await browser?.close()
    await Promise.all([...processes, node].map((child) => child?.stop()))
    await rm(directory, { recursive: true, force: true })
  })

  test('the installed package has its licences, and types under both module resolutions', async () => {
    const app = join(directory, 'app')
    assert.ok((await readdir(join(app, 'node_modules/@synod/sdk'))).includes('LICENSE'))
    assert.match(
      await readFile(join(app, 'node_modules/@synod/sdk/dist/THIRD-PARTY-LICENSES.md'), 'utf8'),
      /ts-mls/,
    )
    await cp(join(SDK, 'tests/types.ts'), join(app, 'types.ts'))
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
      await run(app, join(SDK, 'node_modules/.bin/tsc'), [...options, 'types.ts'])
    }
  })

  test('two people chat, and neither StrictMode nor a reload opens another session', async () => {
    const ben = await logIn('ben')
    await write(ann, 'Ben', 'Lunch at noon?')
    await ben.getByText('Lunch at noon?').waitFor()
    await write(ben, 'Ann', 'See you there')
    await ann.getByText('Lunch at noon? ✓✓').waitFor()
    await ann.reload()
    await ann.getByText('See you there').waitFor()
    await ann.getByText('is online').waitFor()
    const countSessions = async (user) => {
      const response = await fetch(`${node.plainUrl}/v1/sessions`, {
        headers: { authorization: `Bearer ${node.apiKey}`, 'synod-user': user },
      })
      return (await response.json()).sessions.length
    }
    assert.equal(await countSessions('u-7f3a'), 1)
    await ben.getByRole('button', { name: 'Log out' }).click()
    await ben.getByRole('button', { name: 'Log in' }).waitFor()
    assert.equal(await countSessions('u-91c2'), 0)
  })

  test('the bot streams its answer, and after a crash answers only what it missed', async () => {
    const answers = ann.locator('p:not(.partial)', { hasText: 'one word at a time.' })
    const bot = await startBot()
    await Promise.all([ann.locator('.partial').waitFor(), write(ann, 'Bot', 'Are you there?')])
    await answers.waitFor()
    await bot.stop('SIGKILL')
    await write(ann, 'Bot', 'And now?')
    const restarted = await startBot()
    await ann.locator('.partial', { hasText: 'And now?' }).waitFor()
    if (process.env.SCREENSHOT) await ann.screenshot({ path: process.env.SCREENSHOT })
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
    await write(ann, 'Support', 'Where is my order?')
    await ann.locator('.system', { hasText: 'we will be in touch' }).waitFor()
    await backend.prints('message.created u-7f3a Where is my order?')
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

  test('the curl command of the guide sends a message, and the page logged no error', async () => {
    const [command] = /^curl [^`]*/m.exec(
      await readFile(join(REPOSITORY, 'docs/guides/add-chat.md'), 'utf8'),
    )
    await run(directory, 'sh', ['-c', command.replace(':7400', `:${NODE_PORT}`)], {
      SYNOD_API_KEY: node.apiKey,
    })
    await ann.getByRole('button', { name: 'Ben (1)' }).waitFor()
    assert.deepEqual(errors, [])
  })
})
