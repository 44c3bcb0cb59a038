// Page objects for browser tests: each `Person` is a user with a browser context. Every action
// waits for its expected result.

import { chromium } from 'playwright-core'
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'

const CHROMIUM = process.env.CHROMIUM ?? '/usr/bin/chromium'
const PROGRESS = ['sent', 'delivered', 'read']
const TIMEOUT_MS = 20_000
/** A node's search index may lag, and the app queries only once per input. */
const SEARCH_TIMEOUT_MS = 5_000

export async function openBrowser() {
  if (!existsSync(CHROMIUM)) throw new Error('Chromium not found: apt-get install chromium')
  return chromium.launch({ executablePath: CHROMIUM, args: ['--no-sandbox', '--disable-gpu'] })
}

const passwordOf = (name) => `${name} has a long password`

/**
 * Registers a user in a new browser context. Without `udp` there is no WebTransport, so the proxy
 * can cut all traffic. With `trusts` the browser accepts the cluster's certificates and can reach
 * every node.
 */
export async function person(browser, url, name, { udp = false, trusts = false } = {}) {
  const context = await browser.newContext({ viewport: { width: 1100, height: 760 }, ignoreHTTPSErrors: trusts })
  context.setDefaultTimeout(TIMEOUT_MS)
  if (!udp) await context.addInitScript(() => { delete globalThis.WebTransport })
  const page = await context.newPage()
  const user = new Person(name, url, context, page)
  await page.goto(url)
  await page.getByRole('button', { name: 'Create an account' }).click()
  await page.getByLabel('Name').fill(name)
  await page.getByLabel('Password').fill(passwordOf(name))
  await page.getByRole('button', { name: 'Create account' }).click()
  await page.getByRole('heading', { name: `Hello, ${name}` }).waitFor()
  return user
}

export class Person {
  /** Page errors and logged errors. Empty for a healthy page. */
  errors = []

  constructor(name, url, context, page) {
    Object.assign(this, { name, url, context, page })
    context.on('page', (other) => this.#listen(other))
    this.#listen(page)
  }

  #listen(page) {
    page.on('pageerror', (error) => this.errors.push(String(error)))
    page.on('console', (line) => { if (/Content Security Policy|synod:/.test(line.text())) this.errors.push(line.text()) })
  }

  async openDirect(name, page = this.page) { await page.evaluate((hash) => { location.hash = hash }, `@${name}`) }
  async openGroup(title) { await this.page.getByRole('link', { name: title }).click() }

  async send(text, page = this.page) {
    await page.getByRole('textbox', { name: /^Message to/ }).fill(text)
    await page.keyboard.press('Enter')
  }

  /** Sends a message and waits only until it is queued and displayed. */
  async sendAndWait(text) {
    await this.send(text)
    await this.sees(text)
  }

  message(text, page = this.page) { return page.getByRole('article').filter({ hasText: text }) }
  async sees(text, page = this.page) { await this.message(text, page).first().waitFor() }
  /** Waits until an own message has reached at least this state. */
  async seesState(text, state, page = this.page) {
    const from = PROGRESS.indexOf(state)
    const states = from < 0 ? [state] : PROGRESS.slice(from)
    await page.locator(states.map((one) => `article[data-state="${one}"]`).join()).filter({ hasText: text }).waitFor()
  }
  async texts(page = this.page) { return page.locator('article .text').allTextContents() }

  /** Clicks an entry of a message's action menu. */
  async clickAction(text, what) {
    const message = this.message(text).first()
    await message.hover()
    await message.getByRole('button', { name: 'Actions for this message' }).click()
    await message.getByRole('button', { name: what }).click()
  }

  /** Enables encryption in the open conversation, unless it is already on. */
  async enableEncryption() {
    await this.page.locator('section > header').getByRole('button', { name: /^Encrypt/ }).click()
    const sheet = this.page.getByRole('dialog')
    const [done, begin] = [sheet.getByRole('heading', { name: 'Encrypted', exact: true }), sheet.getByRole('button', { name: 'Encrypt it' })]
    await done.or(begin).first().waitFor()
    // Another member may have been faster.
    if (await begin.isVisible()) await begin.click().catch(() => {})
    await done.waitFor()
    await this.page.keyboard.press('Escape')
  }

  /** The number that this person's browser shows for the open conversation. */
  async safetyNumber() {
    await this.page.locator('section > header').getByRole('button', { name: 'Encrypted' }).click()
    const number = await this.page.getByLabel('Safety number').textContent()
    await this.page.keyboard.press('Escape')
    return number
  }

  /** Counts a user's published key packages. */
  keyPackageCount(name) {
    return this.page.evaluate(async (name) => {
      const session = await new Promise((resolve) => {
        indexedDB.open('synod').onsuccess = (event) => {
          event.target.result.transaction('meta').objectStore('meta').get('session').onsuccess = (found) => resolve(found.target.result)
        }
      })
      const response = await fetch(`/v1/users/${name}/key-packages`, { headers: { authorization: `Bearer ${session.access}` } })
      return (await response.json()).keyPackages.length
    }, name)
  }

  /** Searches, retrying until the message is found. Returns the result's locator. */
  async search(words, message) {
    const [search, found] = [this.page.getByRole('searchbox'), this.page.getByRole('navigation').getByRole('button', { name: message })]
    await until(`${this.name} finds ${words}`, async () => {
      await search.fill('')
      await search.fill(words)
      return found.waitFor({ timeout: SEARCH_TIMEOUT_MS }).then(() => true, () => false)
    })
    return found
  }

  /** Downloads an attachment and returns its text. */
  async download(name) {
    const [download] = await Promise.all([this.page.waitForEvent('download'), this.page.getByRole('button', { name }).click()])
    return readFile(await download.path(), 'utf8')
  }

  /** Presses Tab until an element with this name has the focus. */
  async tabsTo(name, key = 'Tab') {
    for (let steps = 0; steps < 60; steps += 1) {
      await this.page.keyboard.press(key)
      const at = await this.page.evaluate(() => {
        const { ariaLabel, textContent, labels } = document.activeElement ?? {}
        return ariaLabel || labels?.[0]?.textContent || textContent || ''
      })
      if (at.includes(name)) return
    }
    throw new Error(`the Tab key does not lead to ${name}`)
  }

  /** Returns this user's current access token. */
  accessToken() {
    return this.page.evaluate(() => new Promise((resolve) => {
      indexedDB.open('synod').onsuccess = (event) => {
        event.target.result.transaction('meta').objectStore('meta').get('session').onsuccess = (found) => resolve(found.target.result.access)
      }
    }))
  }

  /** Returns the HTTP status of fetching a file as this user. */
  async fetchStatus(uri) {
    const headers = { authorization: `Bearer ${await this.accessToken()}` }
    return this.page.evaluate(async ([uri, headers]) => (await fetch(uri, { headers })).status, [uri, headers])
  }

  /**
   * Sends many messages in one frame of the JSON protocol. An object gives an item's raw fields.
   */
  sendBulk(to, texts) {
    return this.page.evaluate(async ({ to, texts }) => {
      const session = await new Promise((resolve) => {
        indexedDB.open('synod').onsuccess = (event) => {
          event.target.result.transaction('meta').objectStore('meta').get('session').onsuccess = (found) => resolve(found.target.result)
        }
      })
      const socket = new WebSocket(`${location.origin.replace('http', 'ws')}/chat?encoding=text`)
      await new Promise((resolve) => { socket.onopen = resolve })
      const payload = texts.map((item, at) => ({
        receiverId: to, messageId: `bulk ${at} ${Math.random()}`, timestamp: '', ...(typeof item === 'string' ? { messageText: item } : item),
      }))
      await new Promise((resolve) => {
        let stored = 0
        socket.onmessage = (event) => {
          stored += (JSON.parse(event.data).payload ?? []).filter((item) => item.receivedServer).length
          if (stored >= texts.length) resolve()
        }
        socket.send(JSON.stringify({ token: session.access }))
        socket.send(JSON.stringify({ connection_id: '', payload }))
      })
      socket.close()
    }, { to, texts })
  }

  /** Signs the same user in on a new device. Without `udp` the proxy can cut all its traffic. */
  async newDevice(browser, { udp = true } = {}) {
    const context = await browser.newContext()
    if (!udp) await context.addInitScript(() => { delete globalThis.WebTransport })
    const page = await context.newPage()
    const same = new Person(this.name, this.url, context, page)
    await page.goto(this.url)
    await page.getByLabel('Name').fill(this.name)
    await page.getByLabel('Password').fill(passwordOf(this.name))
    await page.getByRole('button', { name: 'Sign in' }).click()
    await page.getByRole('heading', { name: `Hello, ${this.name}` }).waitFor()
    return same
  }

  /** Returns the transport that the app reports. */
  async transport() {
    await this.page.getByRole('button', { name: 'Settings' }).click()
    const label = await this.page.getByText(/^Connected by/).textContent()
    await this.page.keyboard.press('Escape')
    return /by (\w+)/.exec(label)[1]
  }

  /**
   * Reloads until the app uses this transport. On a busy machine the other one can win the race.
   */
  async ensureTransport(transport) {
    await until(`${this.name} is connected by ${transport}`, async () => {
      if (await this.transport() === transport) return true
      await this.page.reload()
      return false
    })
  }

  /** Another tab of the same browser. */
  async tab() {
    const page = await this.context.newPage()
    await page.goto(this.url)
    return page
  }
}

/** Polls until a condition holds. */
export async function until(what, condition, ms = TIMEOUT_MS) {
  const end = Date.now() + ms
  while (!(await condition())) {
    if (Date.now() > end) throw new Error(`timed out waiting until: ${what}`)
    await new Promise((resolve) => setTimeout(resolve, 50))
  }
}
