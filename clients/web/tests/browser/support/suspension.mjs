// Freezes or suspends pages in Chromium, and controls whether a page is inside an IndexedDB
// transaction at that moment.

import { until } from './until.mjs'

/**
 * Makes each of a person's tabs list its unfinished transactions in `openTransactions`. Reloads the
 * person's first tab.
 */
export async function watchTransactions({ context, page }) {
  await context.addInitScript(() => {
    const open = (globalThis.openTransactions = new Set())
    const { transaction } = IDBDatabase.prototype
    IDBDatabase.prototype.transaction = function (...args) {
      const tx = transaction.apply(this, args)
      open.add(tx)
      for (const end of ['complete', 'abort']) tx.addEventListener(end, () => open.delete(tx))
      return tx
    }
  })
  await page.reload()
}

/** Waits until a watched page has an unfinished transaction. */
export function waitForTransaction(page) {
  return until('the page uses its store', () =>
    page.evaluate(() => globalThis.openTransactions.size > 0),
  )
}

/** Returns whether the page holds the leader's lock. */
export function isLeader(page) {
  return page.evaluate(() =>
    navigator.locks.request('test', async () => {
      const { held } = await navigator.locks.query()
      const holder = (name) => held.find((lock) => lock.name === name)?.clientId
      return holder('synod-link') === holder('test')
    }),
  )
}

/** Makes the transactions of all tabs wait, until the returned function is called. */
export async function blockStore(page) {
  await page.evaluate(
    () =>
      new Promise((resolve) => {
        indexedDB.open('synod').onsuccess = ({ target: { result: db } }) => {
          const meta = db.transaction('meta', 'readwrite').objectStore('meta')
          const keepAlive = () => {
            meta.count().onsuccess = () => {
              resolve()
              if (globalThis.isStoreBlocked) keepAlive()
            }
          }
          globalThis.isStoreBlocked = true
          keepAlive()
        }
      }),
  )
  return () =>
    page.evaluate(() => {
      globalThis.isStoreBlocked = false
    })
}

/** Freezes a page as the browser does to save power. Returns a function that resumes it. */
export async function freeze(page) {
  // Only a hidden page can be frozen. Playwright keeps pages visible, and that can only be undone
  // through Playwright's private DevTools session.
  const session = page._connection.toImpl(page).delegate._mainFrameSession._client
  await page.evaluate(() => {
    globalThis.isFrozen = false
    document.onfreeze = () => {
      globalThis.isFrozen = true
    }
  })
  await session.send('Emulation.setFocusEmulationEnabled', { enabled: false })
  await session.send('Page.setWebLifecycleState', { state: 'frozen' })
  await until('the page is frozen', () => page.evaluate(() => globalThis.isFrozen))
  return async () => {
    await session.send('Page.setWebLifecycleState', { state: 'active' })
    await session.send('Emulation.setFocusEmulationEnabled', { enabled: true })
  }
}

/**
 * Suspends a page without sending it an event. The page must have been set up by
 * `watchTransactions`. Returns a function that resumes the page.
 *
 * The page is stopped between two transactions. If it were stopped inside one, it would block the
 * other tabs until the browser aborts the transaction (decision 0030).
 */
export async function halt(page) {
  const session = await page.context().newCDPSession(page)
  await session.send('Debugger.enable')
  let isPaused = false
  session.once('Debugger.paused', () => {
    isPaused = true
  })
  const pauseWhenIdle = () => {
    const timer = setInterval(() => {
      if (globalThis.openTransactions.size > 0) return
      clearInterval(timer)
      // eslint-disable-next-line no-debugger -- This is what suspends the page.
      debugger
    })
  }
  await session.send('Runtime.evaluate', { expression: `(${pauseWhenIdle})()` })
  await until('the page has stopped', () => isPaused)
  return () => session.send('Debugger.disable')
}
