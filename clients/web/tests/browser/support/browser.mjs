// Chromium, and checks of a page's appearance. `CHROMIUM` names the program.

import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { chromium } from 'playwright-core'

const CHROMIUM = process.env.CHROMIUM ?? '/usr/bin/chromium'
const AXE = new URL('../../../node_modules/axe-core/axe.min.js', import.meta.url)
export const DESKTOP = { width: 1100, height: 760 }
export const PHONE = { width: 375, height: 700 }

/** Chromium uses only the last `--disable-features`, so this list replaces that of Playwright. */
const DISABLED_FEATURES = [
  // Each window would load these parts of the browser's own interface in further processes.
  'WebUIOmniboxPopup', 'WebUIOmniboxAimPopup', 'WebUIOmniboxFullPopup', 'InitialWebUI', 'WebUIReloadButton', 'PreloadTopChromeWebUI',
  // Each context would start a process that it never uses.
  'SpareRendererForSitePerProcess',
  // Playwright relies on these being off.
  'AvoidUnnecessaryBeforeUnloadCheckSync', 'DestroyProfileOnBrowserClose', 'HttpsUpgrades', 'PaintHolding', 'ThirdPartyStoragePartitioning',
  'AimEnabled', 'GlobalMediaControls', 'LensOverlay', 'MediaRouter', 'OptimizationHints', 'Translate',
]

/** Starts the browser. Its microphone is a synthetic one. */
export async function openBrowser() {
  if (!existsSync(CHROMIUM)) throw new Error('Chromium not found: apt-get install chromium')
  const args = ['--no-sandbox', '--disable-gpu', '--use-fake-device-for-media-stream', `--disable-features=${DISABLED_FEATURES}`]
  return chromium.launch({ executablePath: CHROMIUM, args })
}

/** Asserts that axe finds no accessibility violation in the page as it is now. */
export async function axe(page, where = page.url()) {
  if (!(await page.evaluate(() => 'axe' in globalThis))) await page.evaluate(`${await readFile(AXE, 'utf8')}; undefined`)
  const found = await page.evaluate(async () => {
    const { violations } = await globalThis.axe.run({ resultTypes: ['violations'] })
    return violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(' ')}`)
  })
  assert.deepEqual(found, [], `${where}: ${found.join('\n')}`)
}

/**
 * Writes `<name>-<desktop|phone>-<light|dark>.png` to the directory that `SYNOD_SCREENSHOTS` names.
 * Does nothing without that variable.
 */
export async function screenshot(page, name) {
  const directory = process.env.SYNOD_SCREENSHOTS
  if (!directory) return
  const original = page.viewportSize()
  for (const [size, viewport] of Object.entries({ desktop: DESKTOP, phone: PHONE })) {
    await page.setViewportSize(viewport)
    for (const colorScheme of ['light', 'dark']) {
      await page.emulateMedia({ colorScheme })
      await page.screenshot({ path: join(directory, `${name}-${size}-${colorScheme}.png`), animations: 'disabled' })
    }
  }
  await page.emulateMedia({ colorScheme: 'light' })
  await page.setViewportSize(original)
}

/** Checks a screen with axe in both themes, and takes its screenshots. */
export async function inspect(page, name) {
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme })
    await axe(page, `${name}, ${colorScheme}`)
  }
  await screenshot(page, name)
}
