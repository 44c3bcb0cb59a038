// Starts the browsers, and checks a page's appearance. The environment variables `CHROMIUM` and
// `FIREFOX` name the browser executables.

import assert from 'node:assert/strict'
import { existsSync, rmSync } from 'node:fs'
import { mkdtemp, readdir, readFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { chromium, firefox } from 'playwright-core'
import { until } from './until.mjs'

const CHROMIUM = process.env.CHROMIUM ?? '/usr/bin/chromium'
const FIREFOX = process.env.FIREFOX ?? '/usr/bin/firefox-esr'
const AXE = new URL('../../../node_modules/axe-core/axe.min.js', import.meta.url)
export const DESKTOP = { width: 1100, height: 760 }
export const PHONE = { width: 375, height: 700 }

/**
 * The Chromium features to disable. Chromium uses only the last `--disable-features` flag, so this
 * list replaces Playwright's own list instead of adding to it.
 */
const DISABLED_FEATURES = [
  // With these features, each window would start extra processes for parts of the browser's own
  // interface.
  'WebUIOmniboxPopup',
  'WebUIOmniboxAimPopup',
  'WebUIOmniboxFullPopup',
  'InitialWebUI',
  'WebUIReloadButton',
  'PreloadTopChromeWebUI',
  // With this feature, each browser context would start a spare process that it never uses.
  'SpareRendererForSitePerProcess',
  // Playwright relies on these being off.
  'AvoidUnnecessaryBeforeUnloadCheckSync',
  'DestroyProfileOnBrowserClose',
  'HttpsUpgrades',
  'PaintHolding',
  'ThirdPartyStoragePartitioning',
  'AimEnabled',
  'GlobalMediaControls',
  'LensOverlay',
  'MediaRouter',
  'OptimizationHints',
  'Translate',
]

/** Starts `chromium` or `firefox`. Its microphone is a synthetic one. */
export function openBrowser(name = 'chromium') {
  return { chromium: openChromium, firefox: openFirefox }[name]()
}

let firefoxDownloads

/**
 * Drives a stock Firefox through WebDriver BiDi. Pages have the system's colour scheme.
 *
 * In these tests, do not find an element by the name that `aria-labelledby` gives it. On any page,
 * Firefox crashes when axe or `allTextContents` later reads that name again.
 */
async function openFirefox() {
  if (!existsSync(FIREFOX)) throw new Error('Firefox not found: apt-get install firefox-esr')
  const firefoxUserPrefs = {
    'media.navigator.streams.fake': true,
    'media.navigator.permission.disabled': true,
    'media.autoplay.default': 0,
    'dom.ipc.processPrelaunch.enabled': false,
  }
  firefoxDownloads = await mkdtemp(join(tmpdir(), 'synod-downloads-'))
  process.once('exit', () => rmSync(firefoxDownloads, { recursive: true, force: true }))
  const browser = await firefox.launch({
    channel: 'moz-firefox',
    executablePath: FIREFOX,
    downloadsPath: firefoxDownloads,
    firefoxUserPrefs,
  })
  // Intercept the command `emulation.setMediaFeaturesOverride`. Playwright sends it for every
  // context, but Firefox ESR does not support it.
  const session = browser._connection.toImpl(browser)._browserSession
  const send = session.send.bind(session)
  session.send = async (method, parameters) =>
    method === 'emulation.setMediaFeaturesOverride' ? {} : send(method, parameters)
  return browser
}

const isFirefox = (page) => page.context().browser().browserType() === firefox

/**
 * Grants a page the microphone permission. Does nothing in Firefox, which is started with the
 * permission and cannot be given it later.
 */
export async function allowMicrophone(page) {
  if (!isFirefox(page)) await page.context().grantPermissions(['microphone'])
}

/** Runs an action that saves a file, which must not be empty, and returns the file's text. */
export async function readDownload(page, action) {
  if (!isFirefox(page)) {
    const [download] = await Promise.all([page.waitForEvent('download'), action()])
    return readFile(await download.path(), 'utf8')
  }
  // Playwright gets no event when Firefox saves a blob, so watch the download directory. The new
  // file stays empty until Firefox has finished writing its `.part` file.
  const before = await readdir(firefoxDownloads)
  await action()
  return until('the file is saved', async () => {
    const name = (await readdir(firefoxDownloads)).find(
      (name) => !before.includes(name) && !name.endsWith('.part'),
    )
    return name && readFile(join(firefoxDownloads, name), 'utf8').catch(() => '')
  })
}

/**
 * Returns the colour schemes in which to check a page. `undefined` means that the page keeps its
 * current scheme.
 */
const colorSchemesOf = (page) => (isFirefox(page) ? [undefined] : ['dark', 'light'])

async function openChromium() {
  if (!existsSync(CHROMIUM)) throw new Error('Chromium not found: apt-get install chromium')
  const args = [
    '--no-sandbox',
    '--disable-gpu',
    '--use-fake-device-for-media-stream',
    `--disable-features=${DISABLED_FEATURES}`,
  ]
  return chromium.launch({ executablePath: CHROMIUM, args })
}

/** Asserts that axe finds no accessibility violation in the page as it is now. */
export async function axe(page, where = page.url()) {
  if (!(await page.evaluate(() => 'axe' in globalThis)))
    await page.evaluate(`${await readFile(AXE, 'utf8')}; undefined`)
  const found = await page.evaluate(async () => {
    const { violations } = await globalThis.axe.run({ resultTypes: ['violations'] })
    return violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(' ')}`)
  })
  assert.deepEqual(found, [], `${where}: ${found.join('\n')}`)
}

/**
 * Writes `<name>-<desktop|phone>-<light|dark|firefox>.png` to the directory that `SYNOD_SCREENSHOTS` names.
 * Does nothing without that variable.
 */
export async function screenshot(page, name) {
  const directory = process.env.SYNOD_SCREENSHOTS
  if (!directory) return
  // In Firefox, avoid hiding the caret and disabling animations. Either would add a style sheet,
  // which the content security policy refuses there.
  const options = isFirefox(page) ? { caret: 'initial' } : { animations: 'disabled' }
  const original = page.viewportSize()
  for (const [size, viewport] of Object.entries({ desktop: DESKTOP, phone: PHONE })) {
    await page.setViewportSize(viewport)
    for (const colorScheme of colorSchemesOf(page)) {
      if (colorScheme) await page.emulateMedia({ colorScheme })
      await page.screenshot({
        path: join(directory, `${name}-${size}-${colorScheme ?? 'firefox'}.png`),
        ...options,
      })
    }
  }
  await page.setViewportSize(original)
}

/** Checks a screen with axe in both themes, and takes its screenshots. */
export async function inspect(page, name) {
  for (const colorScheme of colorSchemesOf(page)) {
    if (colorScheme) await page.emulateMedia({ colorScheme })
    await axe(page, `${name}, ${colorScheme ?? 'Firefox'}`)
  }
  await screenshot(page, name)
}
