// Long conversations: paging, jumping and scrolling.

import assert from 'node:assert/strict'
import {
  account,
  join,
  newDevice,
  peer,
  proxy,
  scenario,
  sendBulk,
  until,
} from '../support/harness.mjs'

scenario('a new device has the whole history, page by page', async () => {
  await Promise.all([account('wim'), account('xia')])
  const texts = Array.from({ length: 170 }, (_, at) => `line ${at + 1}.`)
  await sendBulk('wim', 'xia', texts)
  const other = await join('xia')
  await other.openDirect('wim')
  await other.page.getByRole('button', { name: /^To the newest message .* unread/ }).click()
  await other.sees('line 170.')
  await until('the first line is there', async () => {
    await other.page.getByRole('log').evaluate((log) => {
      log.scrollTop = 0
    })
    return (await other.texts())[0] === texts[0]
  })
  assert.deepEqual(await other.texts(), texts)
  // Another device searches and jumps to a message before it has a connection.
  proxy.acceptsConnections = false
  const third = await newDevice(other)
  await (await third.search('line 23.', /line 23\./)).click()
  await third.page.getByRole('heading', { name: 'wim' }).waitFor()
  proxy.acceptsConnections = true
  await until('it is in view', () =>
    third.message('line 23.').evaluate((found) => {
      const { top, bottom } = found.getBoundingClientRect()
      return top > 0 && bottom < innerHeight
    }),
  )
})

scenario('jumping to an old message and back loads only a window of history', async () => {
  const [viv] = await Promise.all([join('viv'), peer('ula')])
  const texts = Array.from({ length: 1_000 }, (_, at) => `line ${at + 1}.`)
  await sendBulk('ula', 'viv', texts)
  await viv.openDirect('ula')
  await viv.page.getByRole('link', { name: 'line 1000.' }).waitFor()
  await viv.page.getByRole('button', { name: 'To the newest message' }).click()
  await viv.sees('line 1000.')
  const shown = () => viv.texts().then(({ length }) => length)
  const inView = (text) =>
    until(`${text} is in view`, () =>
      viv.message(text).evaluateAll(([found]) => {
        const { top, bottom } = found?.getBoundingClientRect() ?? { top: 0, bottom: 0 }
        return top > 0 && bottom < innerHeight
      }),
    )
  // Check that scrolling up loads older messages without moving the visible ones. The test hides
  // the scroll event from the page's listeners until a new message has arrived.
  const log = viv.page.getByRole('log')
  await until(
    'the newest are there',
    async () => (await viv.texts()).slice(-50).join() === texts.slice(-50).join(),
  )
  const [id, place] = await log.evaluate((log) => {
    globalThis.late = (event) => {
      event.stopImmediatePropagation()
    }
    addEventListener('scroll', globalThis.late, { capture: true })
    log.scrollTop = 300
    const inView = [...log.querySelectorAll('article')].find(
      (one) => one.getBoundingClientRect().top > log.getBoundingClientRect().top,
    )
    return [inView.id, inView.getBoundingClientRect().top]
  })
  await sendBulk('ula', 'viv', ['line 1001.'])
  await viv.sees('line 1001.')
  await log.evaluate((log) => {
    removeEventListener('scroll', globalThis.late, { capture: true })
    log.dispatchEvent(new Event('scroll'))
  })
  await until('more has come', async () => (await shown()) > 50)
  const now = await viv.page.locator(`#${id}`).evaluate((seen) => seen.getBoundingClientRect().top)
  assert.ok(Math.abs(now - place) < 2, `${place} became ${now}`)
  await (await viv.search('line 7.', /line 7\./)).click()
  await inView('line 7.')
  assert.ok((await shown()) <= 300, 'messages in between are not loaded')
  // Scrolling down loads more below and drops messages far above.
  await until('there is more below', async () => {
    await log.evaluate((log) => {
      log.scrollTop = log.scrollHeight
    })
    return (await viv.texts()).includes('line 600.')
  })
  const seen = await viv.texts()
  assert.ok(seen.length <= 300)
  assert.deepEqual(seen, texts.slice(texts.indexOf(seen[0]), texts.indexOf(seen.at(-1)) + 1))
  await viv.send('where was I?')
  await inView('where was I?')
  await viv.seesState('where was I?', 'delivered')
})

scenario('a search is repeated while the server indexes older messages', async () => {
  const [{ page }] = await Promise.all([join('quil'), account('quon')])
  await sendBulk('quon', 'quil', ['an old quince'])
  const indexing = (route) =>
    route.fulfill({ json: { messages: [], incomplete: true, next_before: null } })
  await page.route(/v1\/search/, indexing)
  await page.getByRole('searchbox').fill('quince')
  const notice = page.getByText('Searching older messages…')
  await notice.waitFor()
  await page.unroute(/v1\/search/, indexing)
  await notice.waitFor({ state: 'hidden' })
  await page
    .getByRole('navigation')
    .getByRole('button', { name: /an old quince/ })
    .last()
    .waitFor()
})
