// Transports, and tabs that share a connection.

import assert from 'node:assert/strict'
import { DOT } from '../support/files.mjs'
import { cluster, join, peer, proxy, scenario, until } from '../support/harness.mjs'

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
  const [ada, lin] = await Promise.all([join('ada-lin', { url: own, udp: true, serviceWorker: true }), peer('lin')])
  await ada.ensureTransport('WebTransport')
  await ada.openDirect('lin')
  await ada.page.locator('input[type=file]').setInputFiles({ name: 'dot.png', mimeType: 'image/png', buffer: DOT })
  await ada.send('from the node')
  await ada.seesState('from the node', 'delivered')
  await ada.page.getByRole('img', { name: 'dot.png' }).waitFor()
  await lin.sees('ada-lin', 'from the node')
  await until('the page is cached', () => ada.page.evaluate(async () => !!(await caches.match('/'))))
})

scenario('three tabs share one connection, and another takes over when the leader closes', async () => {
  const [eve, fred] = await Promise.all([join('eve'), peer('fred')])
  await until('the first tab has a connection', () => proxy.connections === 1)
  const [second, third] = [await eve.tab(), await eve.tab()]
  for (const page of [eve.page, second, third]) await eve.openDirect('fred', page)
  await eve.send('from the third', third)
  for (const page of [eve.page, second, third]) await eve.seesState('from the third', 'delivered', page)
  await until('the tabs share one connection', () => proxy.connections === 1)
  await eve.page.close()
  await fred.send('eve', 'still there?')
  for (const page of [second, third]) await eve.sees('still there?', page)
  await eve.send('yes', second)
  await fred.sees('eve', 'yes')
  await until('the tabs that are left share one connection', () => proxy.connections === 1)
  eve.page = second
})

scenario('a frozen tab loses the connection to another tab', async () => {
  const [yan, zoe] = await Promise.all([join('yan'), peer('zoe')])
  await yan.openDirect('zoe')
  await yan.send('one')
  await yan.seesState('one', 'delivered')
  const devtools = await yan.context.newCDPSession(yan.page)
  const second = await yan.tab()
  // A tab paused in the debugger acts like a frozen one and keeps its lock.
  await devtools.send('Debugger.enable')
  await devtools.send('Debugger.pause')
  await yan.openDirect('zoe', second)
  await yan.send('two', second)
  await yan.seesState('two', 'delivered', second)
  await devtools.send('Debugger.disable')
  await zoe.send('yan', 'three')
  for (const page of [yan.page, second]) await yan.sees('three', page)
  await until('there is one connection again', () => proxy.connections === 1)
})
