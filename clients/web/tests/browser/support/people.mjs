// Page objects for browser tests: each `Person` is a user with a browser context. Every action
// waits for its expected result.

import { DESKTOP, readDownload } from './browser.mjs'
import { TIMEOUT_MS, until } from './until.mjs'

const PROGRESS = ['sent', 'delivered', 'read']
/**
 * How long to wait for a search result before searching again. A retry may be needed because a
 * node's search index can lag, and the app queries only once per input.
 */
const SEARCH_TIMEOUT_MS = 5_000
/**
 * The hash of the empty style sheet that Playwright adds when it takes a screenshot in Firefox. The
 * page's content security policy refuses that style sheet.
 */
const SCREENSHOT_STYLE = 'sha256-YjaKGiklmzC6wjXA513HAMmzus8VE61XCOT+SmwNZWA='
/**
 * Firefox reports a failed network request to another origin as a page error with this reason. An
 * actual refusal by CORS has a different reason.
 */
const NETWORK_FAILURE = 'CORS request did not succeed'

export const passwordOf = (name) => `${name} has a long password`

/**
 * Opens the app in a new browser context, signed out.
 *
 * Unless `udp` is set, the page has no WebTransport, so the proxy can cut all of its traffic. If
 * `trusts` is set, the browser accepts the cluster's certificates and can reach every node.
 * `serviceWorker` lets the app install its service worker. Other options, such as `permissions` and
 * `locale`, go to Playwright's `newContext`.
 */
export async function openApp(
  browser,
  url,
  name,
  { udp = false, trusts = false, serviceWorker = false, ...options } = {},
) {
  const context = await browser.newContext({
    viewport: DESKTOP,
    reducedMotion: 'reduce',
    ignoreHTTPSErrors: trusts,
    serviceWorkers: serviceWorker ? 'allow' : 'block',
    ...options,
  })
  context.setDefaultTimeout(TIMEOUT_MS)
  // Log each error with its message and stack. Firefox would report a logged error only as "Error",
  // which does not explain why a test failed.
  await context.addInitScript(() => {
    const log = console.error
    const describe = (it) => (it instanceof Error ? `${it}\n${it.stack}` : it)
    console.error = (...values) => log(...values.map(describe))
  })
  if (!udp)
    await context.addInitScript(() => {
      delete globalThis.WebTransport
    })
  const person = new Person(name, url, context, await context.newPage())
  await person.page.goto(url)
  return person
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
    page.on('pageerror', (error) => {
      if (![SCREENSHOT_STYLE, NETWORK_FAILURE].some((text) => String(error).includes(text)))
        this.errors.push(String(error))
    })
    page.on('console', (line) => {
      if (/Content Security Policy|synod:/.test(line.text())) this.errors.push(line.text())
    })
  }

  /** Submits the sign-in form from a script, which is cheaper than typing, and waits for the app. */
  async signIn(password = passwordOf(this.name)) {
    await this.page.locator('form:has([name=username])').evaluate(
      (form, values) => {
        for (const [name, value] of Object.entries(values)) {
          Object.assign(form.elements[name], { value }).dispatchEvent(
            new Event('input', { bubbles: true }),
          )
        }
        form.requestSubmit()
      },
      { username: this.name, password },
    )
    await this.page.locator('nav').first().waitFor({ state: 'attached' })
  }

  async openDirect(name, page = this.page) {
    await page.evaluate((hash) => {
      location.hash = hash
    }, `@${name}`)
  }
  async openGroup(title) {
    await this.page.getByRole('link', { name: title }).click()
  }

  /** Chooses users by id in the people picker of the open dialog. */
  async pick(...names) {
    const field = this.page.getByRole('dialog').locator('.picker input')
    for (const name of names) {
      await field.fill(name)
      await field.press('Enter')
      await this.page.getByRole('list', { name: 'Chosen people' }).getByText(name).first().waitFor()
    }
  }

  async send(text, page = this.page) {
    await page.getByRole('textbox', { name: /^Message to/ }).fill(text)
    // On a touch screen, Enter alone adds a line.
    await page.keyboard.press('Control+Enter')
  }

  /** Sends a message and waits only until it is queued and displayed. */
  async sendAndWait(text) {
    await this.send(text)
    await this.sees(text)
  }

  message(text, page = this.page) {
    return page.getByRole('article').filter({ hasText: text })
  }
  async sees(text, page = this.page) {
    await this.message(text, page).first().waitFor()
  }
  /** Waits until an own message has reached at least this state. */
  async seesState(text, state, page = this.page) {
    const from = PROGRESS.indexOf(state)
    const states = from < 0 ? [state] : PROGRESS.slice(from)
    await page
      .locator(states.map((one) => `article[data-state="${one}"]`).join())
      .filter({ hasText: text })
      .waitFor()
  }
  async texts(page = this.page) {
    return page.locator('article .text').allTextContents()
  }

  /** Returns an entry of the open menu, which may be a reaction. */
  menuItem(name) {
    const menu = this.page.getByRole('menu')
    return menu
      .getByRole('menuitem', { name })
      .or(menu.getByRole('menuitemcheckbox', { name }))
      .first()
  }

  /**
   * Opens the dialog about encryption. It uses the lock icon in the header if there is one, and
   * otherwise the conversation's details.
   */
  async openEncryption() {
    const header = this.page.locator('section > header')
    const lock = header.getByRole('button', { name: /^Encrypt/ })
    const offer = this.page
      .getByRole('dialog')
      .getByRole('button', { name: 'Encrypt this conversation' })
    await header.getByRole('button', { name: 'Conversation details' }).click()
    await this.page.getByRole('dialog').waitFor()
    await offer.or(lock).first().waitFor()
    // Click the button that offers encryption, if it is still there. It disappears when another
    // member turns encryption on, which can happen at any moment.
    if (await offer.evaluateAll((buttons) => buttons.map((button) => button.click()).length)) return
    await this.page.keyboard.press('Escape')
    await lock.click()
  }

  /** Clicks an entry of a message's action menu, and confirms a deletion. */
  async clickAction(text, what) {
    const message = this.message(text).first()
    await message.hover()
    await message.getByRole('button', { name: 'Actions for this message' }).click()
    await this.menuItem(what).click()
    if (what === 'Delete for everybody')
      await this.page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click()
  }

  /** Adds a user to the group whose member list is open. */
  async addMember(name) {
    await this.page.getByRole('button', { name: 'Add members' }).click()
    await this.pick(name)
    await this.page.getByRole('button', { name: 'Add', exact: true }).click()
    await this.page.getByRole('dialog', { name: 'Add members' }).waitFor({ state: 'detached' })
    await this.page.getByRole('button', { name: `Manage ${name}` }).waitFor()
  }

  /** Enables encryption in the open conversation, unless it is already on. */
  async enableEncryption() {
    await this.openEncryption()
    const sheet = this.page.getByRole('dialog')
    const done = sheet.getByRole('heading', { name: 'Encrypted', exact: true })
    const begin = sheet.getByRole('button', { name: 'Encrypt it' })
    await done.or(begin).first().waitFor()
    // Ignore a failed click. Another member may have turned encryption on first, which removes the
    // button.
    if (await begin.isVisible()) await begin.click().catch(() => {})
    await done.waitFor()
    await this.page.keyboard.press('Escape')
  }

  /** Returns the safety number that this person's browser shows for the open conversation. */
  async safetyNumber() {
    await this.page.locator('section > header').getByRole('button', { name: 'Encrypted' }).click()
    const number = await this.page.getByLabel('Safety number').textContent()
    await this.page.keyboard.press('Escape')
    return number
  }

  /** Searches, retrying until the message is found. Returns the result's locator. */
  async search(words, message) {
    const search = this.page.getByRole('searchbox')
    const found = this.page.getByRole('navigation').getByRole('button', { name: message })
    await until(`${this.name} finds ${words}`, async () => {
      await search.fill('')
      await search.fill(words)
      return found.waitFor({ timeout: SEARCH_TIMEOUT_MS }).then(
        () => true,
        () => false,
      )
    })
    return found
  }

  /** Downloads an attachment and returns its text. */
  download(name) {
    return readDownload(this.page, () => this.page.getByRole('button', { name }).click())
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
    return this.page.evaluate(
      () =>
        new Promise((resolve) => {
          indexedDB.open('synod').onsuccess = (event) => {
            event.target.result.transaction('meta').objectStore('meta').get('session').onsuccess = (
              found,
            ) => resolve(found.target.result.access)
          }
        }),
    )
  }

  /** Returns the transport that the app reports. */
  async transport() {
    await this.page.getByRole('button', { name: 'Settings' }).click()
    const label = await this.page.getByText(/^Connected by/).textContent()
    await this.page.keyboard.press('Escape')
    return /by (\w+)/.exec(label)[1]
  }

  /**
   * Reloads until the app uses this transport. The app tries both transports, and on a busy machine
   * the other one can connect first.
   */
  async ensureTransport(transport) {
    await until(`${this.name} is connected by ${transport}`, async () => {
      if ((await this.transport()) === transport) return true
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
