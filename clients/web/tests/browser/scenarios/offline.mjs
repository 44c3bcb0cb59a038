// The page without a network, and across page closes.

import assert from 'node:assert/strict'
import { inspect } from '../support/browser.mjs'
import {
  goOffline,
  goOnline,
  join,
  peer,
  PHONE,
  proxy,
  scenario,
  until,
} from '../support/harness.mjs'

scenario('messages written offline survive a page close and are sent once, in order', async () => {
  const [cora, dov] = await Promise.all([join('cora', { serviceWorker: true }), peer('dov')])
  await cora.openDirect('dov')
  await cora.send('before')
  await cora.seesState('before', 'delivered')
  // The service worker activates once it has cached everything.
  await until('the page is cached', () =>
    cora.page.evaluate(async () => !!(await navigator.serviceWorker.getRegistration())?.active),
  )
  await goOffline()
  for (const text of ['one', 'two', 'three']) await cora.send(text)
  await cora.seesState('three', 'queued')
  await cora.page.close()
  // A new page while offline shows the history and accepts more messages.
  cora.page = await cora.tab()
  await cora.openDirect('dov')
  await cora.seesState('one', 'queued')
  await cora.sees('before')
  await cora.send('four')
  await cora.page.getByText('Offline, 4 waiting').waitFor()
  await inspect(cora.page, 'offline')
  await goOnline()
  await cora.seesState('four', 'delivered')
  await dov.sees('cora', 'four')
  assert.deepEqual(await dov.texts('cora'), ['before', 'one', 'two', 'three', 'four'])
  assert.deepEqual(await cora.texts(), ['before', 'one', 'two', 'three', 'four'])
})

scenario(
  'messages are sent once and in order despite page closes and network failures',
  async () => {
    const [uma, vic] = await Promise.all([join('uma'), peer('vic')])
    const sent = []
    for (let round = 0; round < 8; round += 1) {
      await uma.openDirect('vic')
      for (let at = 0; at < 4; at += 1) {
        sent.push(`${round}.${at} of uma`)
        await uma.sendAndWait(sent.at(-1))
      }
      // Close the tab at varying points of its exchange with the node. In some rounds, drop the
      // connections first.
      await new Promise((resolve) => setTimeout(resolve, round * 13))
      if (round % 3 === 2) proxy.dropConnections()
      const next = await uma.tab()
      await uma.page.close()
      uma.page = next
    }
    await uma.openDirect('vic')
    await uma.seesState(sent.at(-1), 'delivered')
    await vic.sees('uma', sent.at(-1))
    assert.deepEqual(await vic.texts('uma'), sent)
    assert.deepEqual(await uma.texts(), sent)
  },
)

scenario('an offline page says so, and reports missing history', async () => {
  const [abe, bo] = await Promise.all([peer('abe'), peer('bo')])
  await abe.send('bo', 'long ago')
  await abe.send('bo', 'שלום!')
  await bo.sees('abe', 'שלום!')
  const other = await join('bo')
  const line = other.page.getByRole('link', { name: /abe/ }).getByText('שלום!')
  await line.waitFor()
  assert.equal(await line.evaluate((element) => getComputedStyle(element).direction), 'rtl')
  await other.page.setViewportSize(PHONE)
  await goOffline()
  await other.openDirect('abe')
  await other.page.getByText('No connection').waitFor()
  await other.page.getByText('Earlier messages are not stored in this browser').waitFor()
  assert.equal(await other.page.getByText('This is the beginning').count(), 0)
  await inspect(other.page, 'offline-history')
  await goOnline()
  await other.sees('long ago')
  // A malformed URL fragment leads to the list.
  await other.page.goto(`${proxy.url}#@%E0`)
  await other.page.reload()
  await other.page.getByRole('searchbox').waitFor()
})
