// Transports, and tabs that share a connection.

import assert from 'node:assert/strict'
import { DOT } from '../support/files.mjs'
import { cluster, join, peer, proxy, scenario, until } from '../support/harness.mjs'
import {
  blockStore,
  freeze,
  halt,
  isLeader,
  waitForTransaction,
  watchTransactions,
} from '../support/suspension.mjs'

scenario('WebTransport is used when available and interoperates with WebSocket', async () => {
  const [udo, wes] = await Promise.all([join('udo', { udp: true }), join('wes')])
  await udo.ensureTransport('WebTransport')
  assert.equal(await wes.transport(), 'WebSocket')
  await udo.openDirect('wes')
  await udo.send('by datagrams')
  await wes.openDirect('udo')
  await wes.sees('by datagrams')
  await wes.send('by a stream')
  await udo.sees('by a stream')
  await udo.seesState('by datagrams', 'read')
})

scenario('the app works under the content security policy of a node', async () => {
  const own = cluster.plainUrl(1)
  const [ada, lin] = await Promise.all([
    join('ada-lin', { url: own, udp: true, serviceWorker: true }),
    peer('lin'),
  ])
  await ada.ensureTransport('WebTransport')
  await ada.openDirect('lin')
  await ada.page
    .locator('input[type=file]')
    .setInputFiles({ name: 'dot.png', mimeType: 'image/png', buffer: DOT })
  await ada.send('from the node')
  await ada.seesState('from the node', 'delivered')
  await ada.page.getByRole('img', { name: 'dot.png' }).waitFor()
  await lin.sees('ada-lin', 'from the node')
  await until('the page is cached', () =>
    ada.page.evaluate(async () => !!(await caches.match('/'))),
  )
})

scenario(
  'three tabs share one connection, and another takes over when the leader closes',
  async () => {
    const [eve, fred] = await Promise.all([join('eve'), peer('fred')])
    await until('the first tab has a connection', () => proxy.connections === 1)
    const second = await eve.tab()
    const third = await eve.tab()
    for (const page of [eve.page, second, third]) await eve.openDirect('fred', page)
    await eve.send('from the third', third)
    for (const page of [eve.page, second, third])
      await eve.seesState('from the third', 'delivered', page)
    await until('the tabs share one connection', () => proxy.connections === 1)
    await eve.page.close()
    await fred.send('eve', 'still there?')
    for (const page of [second, third]) await eve.sees('still there?', page)
    await eve.send('yes', second)
    await fred.sees('eve', 'yes')
    await until('the tabs that are left share one connection', () => proxy.connections === 1)
    eve.page = second
  },
)

scenario(
  'a tab that is frozen in a transaction blocks no other tab, and catches up when it resumes',
  async () => {
    const [ivo, joy] = await Promise.all([join('ivo-frozen'), peer('joy-frozen')])
    await watchTransactions(ivo)
    await ivo.openDirect('joy-frozen')
    await ivo.send('one')
    await ivo.seesState('one', 'delivered')
    const tabs = [ivo.page, await ivo.tab(), await ivo.tab()]
    for (const page of tabs) {
      await ivo.openDirect('joy-frozen', page)
      await ivo.sees('one', page)
    }
    // Find out which tab is the leader. On a busy machine, it may not be the tab that opened first.
    const leader = await until('a tab leads', async () => {
      for (const page of tabs) if (await isLeader(page)) return page
    })
    const [nextInLine, awake] = tabs.filter((page) => page !== leader)
    const unblock = await blockStore(awake)
    await joy.send('ivo-frozen', 'two')
    await waitForTransaction(leader)
    const resumes = [await freeze(nextInLine), await freeze(leader)]
    await unblock()
    await ivo.sees('two', awake)
    await ivo.send('three', awake)
    await ivo.seesState('three', 'delivered', awake)
    for (const resume of resumes) await resume()
    await awake.close()
    await joy.send('ivo-frozen', 'four')
    for (const page of [leader, nextInLine]) {
      await ivo.sees('four', page)
      assert.deepEqual(await ivo.texts(page), ['one', 'two', 'three', 'four'])
    }
    await until('there is one connection again', () => proxy.connections === 1)
  },
)

scenario('a message that is being queued when its tab is frozen is sent once', async () => {
  const [kim, lou] = await Promise.all([join('kim-frozen'), peer('lou-frozen')])
  await kim.openDirect('lou-frozen')
  await kim.sendAndWait('one')
  const unblock = await blockStore(await kim.tab())
  await kim.send('two')
  const resume = await freeze(kim.page)
  await unblock()
  await resume()
  await lou.sees('kim-frozen', 'two')
  await kim.seesState('two', 'delivered')
  assert.deepEqual(await kim.texts(), ['one', 'two'])
})

scenario('a tab that stops without notice loses the connection to another tab', async () => {
  const [yan, zoe] = await Promise.all([join('yan'), peer('zoe')])
  await watchTransactions(yan)
  await yan.openDirect('zoe')
  await yan.send('one')
  await yan.seesState('one', 'delivered')
  const second = await yan.tab()
  const resume = await halt(yan.page)
  await yan.openDirect('zoe', second)
  await yan.send('two', second)
  await yan.seesState('two', 'delivered', second)
  await resume()
  await zoe.send('yan', 'three')
  for (const page of [yan.page, second]) await yan.sees('three', page)
  await until('there is one connection again', () => proxy.connections === 1)
})
