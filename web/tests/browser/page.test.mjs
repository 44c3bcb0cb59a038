// The page in real browsers, on a real cluster. `SYNOD_BINARY` is the program that starts it.

import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { after, before, describe, test } from 'node:test'
import { createServerClient } from '@synod/sdk/server'
import { startCluster, startProxy } from './cluster.mjs'
import { openBrowser, person, until } from './people.mjs'

const PORT_BASE = Number(process.env.SYNOD_PORT_BASE ?? 17_700)
const AXE = new URL('../../node_modules/axe-core/axe.min.js', import.meta.url)
const TEST_MS = 60_000
/** A picture of one pixel. */
const DOT = Buffer.from('iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==', 'base64')

let cluster, proxy, browser
let people = []
/** Names must differ from those of the demo's users. */
const join = async (name, { url = proxy.url, ...options } = {}) => {
  const user = await person(browser, url, name, options)
  people.push(user)
  return user
}
/**
 * Takes all users offline and waits until each page notices. A message written during the
 * disconnect might still be sent.
 */
const goOffline = async () => {
  for (const { context } of people) await context.setOffline(true)
  proxy.cut()
  for (const { page } of people) await page.getByRole('button', { name: 'Try now' }).waitFor()
}
/** Brings all users online. The `online` event makes each page reconnect immediately. */
const goOnline = async () => {
  proxy.restore()
  for (const { context } of people) await context.setOffline(false)
}

describe('the page', { timeout: 20 * TEST_MS }, () => {
  before(async () => {
    browser = await openBrowser()
    cluster = await startCluster(process.env.SYNOD_BINARY ?? 'synod', PORT_BASE)
    proxy = await startProxy(cluster.ports)
  })
  after(async () => {
    await browser?.close()
    proxy?.stop()
    await cluster?.stop()
  })
  const scenario = (name, run) => test(name, { timeout: TEST_MS }, async () => {
    people = []
    try {
      await run()
      for (const { name, errors } of people) assert.deepEqual(errors, [], `${name}'s browser logged errors`)
    } finally {
      for (const { context } of people) await context.close()
    }
  })

  scenario('two users chat and see sent, delivered and read states', async () => {
    const [ann, bea] = [await join('ann'), await join('bea')]
    await ann.openDirect('bea')
    await ann.send('hello, <b>Bea</b>')
    await ann.seesState('hello, <b>Bea</b>', 'delivered')
    await bea.page.getByRole('link', { name: /ann/ }).getByText('1 unread').waitFor({ state: 'attached' })
    await bea.page.getByRole('link', { name: /ann/ }).click()
    await bea.sees('hello, <b>Bea</b>')
    await ann.seesState('hello, <b>Bea</b>', 'read')
    await bea.send('and hello to you')
    await ann.sees('and hello to you')
  })

  scenario('text from input methods, phone keyboards and office programs arrives as meant', async () => {
    const { page } = await join('yuki')
    const ken = await join('kenji ')
    await ken.openDirect('yuki')
    const input = ken.page.getByRole('textbox', { name: /^Message to/ })
    await input.fill('日本')
    for (const ime of [{ isComposing: true }, { keyCode: 229 }]) await input.dispatchEvent('keydown', { key: 'Enter', ...ime })
    assert.equal(await input.inputValue(), '日本')

    await ken.send('\n  a: 1\n  b: 2\n')
    await ken.sees('b: 2')
    assert.deepEqual(await ken.texts(), ['  a: 1\n  b: 2'])

    const pastesAsText = (types) => input.evaluate((area, types) => {
      const clipboardData = new DataTransfer()
      for (const type of types) clipboardData.setData(type, 'cell')
      clipboardData.items.add(new File([], 'image.png', { type: 'image/png' }))
      return area.dispatchEvent(new ClipboardEvent('paste', { clipboardData, bubbles: true, cancelable: true }))
    }, types)
    assert.equal(await pastesAsText(['text/plain', 'text/html']), true, 'cells of a spreadsheet')
    assert.equal(await pastesAsText(['text/html']), false, 'a picture from a web page')
    assert.equal(await pastesAsText(['text/plain']), false, 'a file with its name')

    await page.getByRole('button', { name: 'New conversation' }).click()
    await page.getByLabel('Participants').fill('kenji')
    await page.getByLabel('Group name').fill('ก'.repeat(90))
    await page.getByRole('button', { name: 'Create group' }).click()
    await page.getByRole('heading', { name: 'ก'.repeat(85) }).waitFor()
  })

  scenario('no message breaks the page, and a rendering error stays within its message', async () => {
    const [mal, vic] = [await join('mallory'), await join('victim')]
    const uri = 'https://example.org/twice'
    await mal.openDirect('victim')
    await vic.openDirect('mallory')
    await mal.sendBulk('victim', [
      { messageText: 'a repeated URI', attachmentURI: [uri, uri] },
      { messageText: 'odd URIs', attachmentURI: ['javascript:alert(1)', 'http://[', '%', '#name=%ff&size=1e999', '__proto__'] },
      ...['day 1', 'at 1', '__proto__'].map((messageId) => ({ messageId, messageText: `the id ${messageId}`, timestamp: 'never' })),
      `marks a${'\u0301'.repeat(300)} and \u202e\u0000 controls`,
    ])
    await mal.page.reload() // The page is not sent what its own device sent on another connection.
    await mal.send('still working')
    for (const one of [mal, vic]) for (const text of ['a repeated URI', 'the id day 1', 'still working']) await one.sees(text)
    assert.equal(await vic.page.getByRole('link', { name: uri }).count(), 2)
    assert.deepEqual(vic.errors, [])

    // No known message throws, so the test injects a fault into a function that rendering calls.
    await vic.page.evaluate(() => {
      const { canParse } = URL
      URL.canParse = (url) => { if (url.endsWith('/fault')) throw new Error('injected'); return canParse(url) }
    })
    for (const text of ['https://example.org/fault', 'after the fault']) await mal.sendAndWait(text)
    await vic.page.getByText('This message cannot be shown.').waitFor()
    await vic.sees('after the fault')
    assert.match(vic.errors.splice(0).join('\n'), /^synod: cannot render a message/)
  })

  scenario('messages written offline survive a page close and are sent once, in order', async () => {
    const [cora, dov] = [await join('cora'), await join('dov')]
    await cora.openDirect('dov')
    await cora.send('before')
    await cora.seesState('before', 'delivered')
    // The service worker activates once it has cached everything.
    await until('the page is cached', () => cora.page.evaluate(async () => !!(await navigator.serviceWorker.getRegistration())?.active))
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
    await goOnline()
    await cora.seesState('four', 'delivered')
    await dov.openDirect('cora')
    await dov.sees('four')
    assert.deepEqual(await dov.texts(), ['before', 'one', 'two', 'three', 'four'])
    assert.deepEqual(await cora.texts(), ['before', 'one', 'two', 'three', 'four'])
  })

  scenario('messages are sent once and in order despite page closes and network failures', async () => {
    const [uma, vic] = [await join('uma'), await join('vic')]
    const sent = []
    for (let round = 0; round < 8; round += 1) {
      await uma.openDirect('vic')
      for (let at = 0; at < 4; at += 1) {
        sent.push(`${round}.${at} of uma`)
        await uma.sendAndWait(sent.at(-1))
      }
      // Close at varying points of the exchange, sometimes dropping the connections first.
      await new Promise((resolve) => setTimeout(resolve, round * 13))
      if (round % 3 === 2) proxy.dropConnections()
      const next = await uma.tab()
      await uma.page.close()
      uma.page = next
    }
    await uma.openDirect('vic')
    await uma.seesState(sent.at(-1), 'delivered')
    await vic.openDirect('uma')
    await vic.sees(sent.at(-1))
    assert.deepEqual(await vic.texts(), sent)
    assert.deepEqual(await uma.texts(), sent)
  })

  scenario('a new device has the whole history, page by page', async () => {
    const [wim, xia] = [await join('wim'), await join('xia')]
    const texts = Array.from({ length: 170 }, (_, at) => `line ${at + 1}.`)
    await wim.sendBulk('xia', texts.slice(0, 100))
    await wim.sendBulk('xia', texts.slice(100))
    const other = await xia.newDevice(browser)
    people.push(other)
    await other.openDirect('wim')
    await other.sees('line 170.')
    await until('the first line is there', async () => {
      await other.page.getByRole('log').evaluate((log) => { log.scrollTop = 0 })
      return (await other.texts())[0] === texts[0]
    })
    assert.deepEqual(await other.texts(), texts)
    // A third device searches and jumps to a message before it has a connection.
    proxy.acceptsConnections = false
    const third = await xia.newDevice(browser, { udp: false })
    people.push(third)
    await (await third.search('line 23.', /line 23\./)).click()
    await third.page.getByRole('heading', { name: 'wim' }).waitFor()
    proxy.acceptsConnections = true
    await until('it is in view', () => third.message('line 23.').evaluate((found) => {
      const { top, bottom } = found.getBoundingClientRect()
      return top > 0 && bottom < innerHeight
    }))
  })

  scenario('jumping to an old message and back loads only a window of history', async () => {
    const [ula, viv] = [await join('ula'), await join('viv')]
    const texts = Array.from({ length: 1_000 }, (_, at) => `line ${at + 1}.`)
    for (let at = 0; at < texts.length; at += 250) await ula.sendBulk('viv', texts.slice(at, at + 250))
    await viv.openDirect('ula')
    await viv.sees('line 1000.')
    const shown = () => viv.texts().then(({ length }) => length)
    const inView = (text) => until(`${text} is in view`, () => viv.message(text).evaluateAll(([found]) => {
      const { top, bottom } = found?.getBoundingClientRect() ?? { top: 0, bottom: 0 }
      return top > 0 && bottom < innerHeight
    }))
    // Scrolling up loads more without moving the visible messages. The scroll event is held back
    // until a new message has arrived.
    const log = viv.page.getByRole('log')
    await until('the newest are there', async () => (await viv.texts()).slice(-50).join() === texts.slice(-50).join())
    const [id, place] = await log.evaluate((log) => {
      globalThis.late = (event) => { event.stopImmediatePropagation() }
      addEventListener('scroll', late, { capture: true })
      log.scrollTop = 300
      const inView = [...log.querySelectorAll('article')].find((one) => one.getBoundingClientRect().top > log.getBoundingClientRect().top)
      return [inView.id, inView.getBoundingClientRect().top]
    })
    await ula.sendBulk('viv', ['line 1001.'])
    await viv.sees('line 1001.')
    await log.evaluate((log) => {
      removeEventListener('scroll', late, { capture: true })
      log.dispatchEvent(new Event('scroll'))
    })
    await until('more has come', async () => await shown() > 50)
    const now = await viv.page.locator(`#${id}`).evaluate((seen) => seen.getBoundingClientRect().top)
    assert.ok(Math.abs(now - place) < 2, `${place} became ${now}`)
    await (await viv.search('line 7.', /line 7\./)).click()
    await inView('line 7.')
    assert.ok(await shown() <= 300, 'messages in between are not loaded')
    // Scrolling down loads more below and drops messages far above.
    await until('there is more below', async () => {
      await log.evaluate((log) => { log.scrollTop = log.scrollHeight })
      return (await viv.texts()).includes('line 600.')
    })
    const seen = await viv.texts()
    assert.ok(seen.length <= 300)
    assert.deepEqual(seen, texts.slice(texts.indexOf(seen[0]), texts.indexOf(seen.at(-1)) + 1))
    await viv.send('where was I?')
    await inView('where was I?')
    await viv.seesState('where was I?', 'delivered')
  })

  scenario('a draft survives editing, replying and store failures', async () => {
    const [wyn, xen] = [await join('wyn'), await join('xen')]
    await wyn.openDirect('xen')
    await wyn.send('first')
    await wyn.seesState('first', 'delivered')
    const box = wyn.page.getByRole('textbox', { name: /^Message to/ })
    await box.fill('half a thought')
    await wyn.clickAction('first', 'Edit')
    assert.equal(await box.inputValue(), 'first')
    await wyn.page.keyboard.press('Escape')
    assert.equal(await box.inputValue(), 'half a thought')
    await wyn.clickAction('first', 'Edit')
    await wyn.clickAction('first', 'Reply')
    assert.equal(await box.inputValue(), 'half a thought')
    // Simulate a full disk, for one write and one read.
    await wyn.page.evaluate(() => {
      for (const name of ['put', 'getAll']) {
        const original = IDBObjectStore.prototype[name]
        IDBObjectStore.prototype[name] = function (...args) {
          if (this.name !== 'outbox') return original.apply(this, args)
          IDBObjectStore.prototype[name] = original
          throw new DOMException('full', 'QuotaExceededError')
        }
      }
    })
    await wyn.page.keyboard.press('Enter')
    await wyn.page.getByText('Not sent: this browser has no storage space left.').waitFor()
    assert.equal(await box.inputValue(), 'half a thought')
    await wyn.page.keyboard.press('Enter')
    await wyn.seesState('half a thought', 'delivered')
    await xen.openDirect('wyn')
    await xen.message('half a thought').getByText('wyn: first').waitFor()
    for (const error of wyn.errors.splice(0)) assert.match(error, /^synod:.* QuotaExceededError/)
  })

  scenario('an immediate send causes no layout shift, and a queued message can be discarded', async () => {
    const [yul, zia] = [await join('yul'), await join('zia')]
    await yul.openDirect('zia')
    await yul.send('one')
    await yul.seesState('one', 'delivered')
    const highest = yul.page.evaluate(async () => {
      let height = 0
      for (const end = performance.now() + 1_000; performance.now() < end; await new Promise(requestAnimationFrame)) {
        for (const tools of document.querySelectorAll('article .tools')) height = Math.max(height, tools.offsetHeight)
      }
      return height
    })
    await yul.send('two')
    assert.equal(await highest, 0)
    await goOffline()
    await yul.send('better not')
    await yul.message('better not').getByRole('button', { name: 'Do not send' }).click()
    await yul.message('better not').waitFor({ state: 'detached' })
    await goOnline()
  })

  scenario('an offline page says so, and reports missing history', async () => {
    const [abe, bo] = [await join('abe'), await join('bo')]
    await abe.openDirect('bo')
    await abe.send('long ago')
    await abe.send('שלום!')
    await abe.seesState('שלום!', 'delivered')
    const other = await bo.newDevice(browser, { udp: false })
    people.push(other)
    const line = other.page.getByRole('link', { name: /abe/ }).getByText('שלום!')
    await line.waitFor()
    assert.equal(await line.evaluate((element) => getComputedStyle(element).direction), 'rtl')
    await other.page.setViewportSize({ width: 375, height: 700 })
    await goOffline()
    await other.openDirect('abe')
    await other.page.getByText('No connection').waitFor()
    await other.page.getByText('Earlier messages are not stored in this browser').waitFor()
    assert.equal(await other.page.getByText('This is the beginning').count(), 0)
    await goOnline()
    await other.sees('long ago')
    // A malformed URL fragment leads to the list.
    await other.page.goto(`${proxy.url}#@%E0`)
    await other.page.reload()
    await other.page.getByRole('searchbox').waitFor()
  })

  scenario('WebTransport is used when available and interoperates with WebSocket', async () => {
    const [udo, wes] = [await join('udo', { udp: true }), await join('wes')]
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
    const own = `http://localhost:${cluster.ports[0] + 3}/`
    const [ada, lin] = [await join('ada-lin', { url: own, udp: true }), await join('lin')]
    await ada.ensureTransport('WebTransport')
    await ada.openDirect('lin')
    await ada.page.locator('input[type=file]').setInputFiles({ name: 'dot.png', mimeType: 'image/png', buffer: DOT })
    await ada.send('from the node')
    await ada.seesState('from the node', 'delivered')
    await ada.page.getByRole('img', { name: 'dot.png' }).waitFor()
    await lin.openDirect('ada-lin')
    await lin.sees('from the node')
    await until('the page is cached', () => ada.page.evaluate(async () => !!(await caches.match('/'))))
  })

  scenario('three tabs share one connection, and another takes over when the leader closes', async () => {
    const [eve, fred] = [await join('eve'), await join('fred')]
    await until('each user has a connection', () => proxy.connections === 2)
    const [second, third] = [await eve.tab(), await eve.tab()]
    for (const page of [eve.page, second, third]) await eve.openDirect('fred', page)
    await eve.send('from the third', third)
    for (const page of [eve.page, second, third]) await eve.seesState('from the third', 'delivered', page)
    await until('the tabs share one connection', () => proxy.connections === 2)
    await eve.page.close()
    await fred.openDirect('eve')
    await fred.send('still there?')
    for (const page of [second, third]) await eve.sees('still there?', page)
    await eve.send('yes', second)
    await fred.sees('yes')
    await until('the tabs that are left share one connection', () => proxy.connections === 2)
    eve.page = second
  })

  scenario('a frozen tab loses the connection to another tab', async () => {
    const [yan, zoe] = [await join('yan'), await join('zoe')]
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
    await zoe.openDirect('yan')
    await zoe.send('three')
    for (const page of [yan.page, second]) await yan.sees('three', page)
    await until('there is one connection again', () => proxy.connections === 2)
  })

  scenario('a JPEG sent with a bare URI and the wrong type is shown as a picture', async () => {
    const [sender, reader] = [await join('jpeg-sender'), await join('jpeg-reader')]
    const jpeg = await sender.page.screenshot({ type: 'jpeg', clip: { x: 0, y: 0, width: 8, height: 8 } })
    const form = new FormData()
    form.set('file', new Blob([jpeg], { type: 'image/png' }), 'März.png')
    const headers = { authorization: `Bearer ${await sender.accessToken()}` }
    const { uri } = await (await fetch(new URL('/asset', proxy.url), { method: 'POST', headers, body: form })).json()
    await sender.sendBulk('jpeg-reader', [{ attachment: true, attachmentURI: uri }])
    await reader.openDirect('jpeg-sender')
    const picture = reader.page.getByRole('img', { name: 'März.png' })
    await until('the picture is shown', () => picture.evaluate((image) => image.naturalWidth > 0))
  })

  scenario('only recipients can fetch a picture', async () => {
    const [gil, hana, ivo] = [await join('gil'), await join('hana'), await join('ivo')]
    await gil.openDirect('hana')
    await gil.page.locator('input[type=file]').setInputFiles({ name: 'dot.png', mimeType: 'image/png', buffer: DOT })
    await gil.send('look')
    await gil.seesState('look', 'delivered')
    await hana.openDirect('gil')
    const picture = hana.page.getByRole('img', { name: 'dot.png' })
    await picture.waitFor()
    await until('the picture is shown', () => picture.evaluate((image) => image.complete && image.naturalWidth === 1))
    const uri = await hana.page.evaluate(() => new Promise((resolve) => {
      indexedDB.open('synod').onsuccess = (event) => {
        event.target.result.transaction('files').objectStore('files').getAllKeys().onsuccess = (found) => resolve(found.target.result[0])
      }
    }))
    assert.equal(await ivo.fetchStatus(uri), 403)
    assert.equal(await hana.fetchStatus(uri), 200)
  })

  scenario('a group is created and extended, and shows its membership changes', async () => {
    const [jan, kim, lou] = [await join('jan'), await join('kim'), await join('lou')]
    await jan.page.getByRole('button', { name: 'New conversation' }).click()
    await jan.page.getByLabel('Participants').fill('kim')
    await jan.page.getByLabel('Group name').fill('Lunch')
    await jan.page.getByRole('button', { name: 'Create group' }).click()
    await jan.page.getByRole('heading', { name: 'Lunch' }).waitFor()
    await jan.send('soup today')
    await kim.openGroup('Lunch')
    await kim.sees('soup today')
    await jan.page.getByRole('button', { name: 'Conversation details' }).click()
    await jan.page.getByLabel('New members').fill('lou')
    await jan.page.getByRole('button', { name: 'Add', exact: true }).click()
    await jan.page.getByLabel('Role of lou').waitFor()
    await jan.page.getByRole('button', { name: 'Close' }).click()
    await kim.page.getByText('jan added lou').waitFor()
    await lou.openGroup('Lunch')
    await lou.send('with bread')
    await jan.sees('with bread')
    await lou.page.getByRole('button', { name: 'Conversation details' }).click()
    await lou.page.getByRole('button', { name: 'Leave the group' }).click()
    await lou.page.getByText('No conversations yet').waitFor()
  })

  scenario('a message is edited, replied to, reacted to, found and deleted', async () => {
    const [mia, ned] = [await join('mia'), await join('ned')]
    await mia.openDirect('ned')
    await mia.send('see you at eigth')
    await mia.seesState('eigth', 'delivered')
    await mia.clickAction('eigth', 'Edit')
    await mia.send('see you at eight')
    await ned.openDirect('mia')
    await ned.sees('see you at eight')
    await ned.clickAction('eight', 'React with ❤️')
    await mia.page.getByRole('button', { name: '❤️ by ned' }).waitFor()
    await ned.clickAction('eight', 'Reply')
    await ned.send('good')
    await mia.message('good').getByText('mia: see you at eight').waitFor()
    await mia.search('eight', /see you at eight/)
    await mia.clickAction('see you at eight', 'Delete for everybody')
    await ned.sees('Message deleted')
    assert.deepEqual(await ned.texts(), ['good'])
  })

  scenario('axe finds no accessibility violations in light, dark, wide and narrow layouts', async () => {
    const [ola, pia] = [await join('ola'), await join('pia')]
    await pia.openDirect('ola')
    await pia.send('hello')
    await ola.openDirect('pia')
    await ola.send('hello yourself')
    await ola.seesState('yourself', 'delivered')
    const axe = await readFile(AXE, 'utf8')
    const check = async (where) => {
      const found = await ola.page.evaluate(`(async () => { ${axe}; return (await axe.run()).violations.map((one) => one.id + ': ' + one.nodes.map((node) => node.html).join(' ')) })()`)
      assert.deepEqual(found, [], where)
    }
    for (const colorScheme of ['light', 'dark']) {
      await ola.page.emulateMedia({ colorScheme, reducedMotion: 'reduce' })
      await check(`a conversation, ${colorScheme}`)
      await ola.page.getByRole('button', { name: 'New conversation' }).click()
      await check(`a dialog, ${colorScheme}`)
      await ola.page.keyboard.press('Escape')
    }
    await ola.page.setViewportSize({ width: 360, height: 640 })
    await check('a narrow conversation')
    await ola.page.getByRole('button', { name: 'Back to the list' }).click()
    await check('a narrow list')
  })

  scenario('starting a conversation, sending, reacting and replying work by keyboard', async () => {
    const [amy, bill] = [await join('amy'), await join('bill')]
    const { keyboard } = amy.page
    await amy.tabsTo('New conversation')
    await keyboard.press('Enter')
    await amy.tabsTo('Participants')
    await keyboard.type('bill')
    await keyboard.press('Enter')
    await amy.page.getByRole('heading', { name: 'bill' }).waitFor()
    await amy.tabsTo('Message to bill')
    await keyboard.type('hands off the mouse')
    await keyboard.press('Enter')
    await amy.seesState('mouse', 'delivered')
    await amy.tabsTo('Actions for this message', 'Shift+Tab')
    await keyboard.press('Enter')
    await amy.tabsTo('React with 😂')
    await keyboard.press('Enter')
    await bill.openDirect('amy')
    await bill.page.getByRole('button', { name: '😂 by amy' }).waitFor()
    await keyboard.press('Enter') // The focus returned to the menu button.
    await amy.tabsTo('Reply')
    await keyboard.press('Enter')
    await keyboard.type('or lose it')
    await keyboard.press('Enter')
    await bill.message('or lose it').getByText('amy: hands off').waitFor()
  })

  scenario('remote sign-out ends a session, and local sign-out erases its data', async () => {
    const rex = await join('rex')
    const other = await rex.newDevice(browser)
    people.push(other)
    await rex.page.getByRole('button', { name: 'Settings' }).click()
    await rex.page.getByRole('button', { name: /^Sign out Chrome/ }).click()
    await other.page.getByRole('heading', { name: 'Sign in to Synod' }).waitFor()
    await other.page.getByText('You were signed out').waitFor()
    assert.equal(await other.page.getByLabel('Name').inputValue(), 'rex')
    await rex.page.getByRole('button', { name: 'Sign out of this browser' }).click()
    await rex.page.getByRole('heading', { name: 'Sign in to Synod' }).waitFor()
    await until('no name is kept', async () => await rex.page.getByLabel('Name').inputValue() === '')
  })

  scenario('system messages, streamed answers, a suspension and closed registration are shown', async () => {
    const violet = await join('violet')
    const ca = await readFile(`${cluster.data}/ca.pem`)
    const synod = createServerClient({ url: `https://127.0.0.1:${cluster.ports[0]}`, ca, apiKey: await readFile(`${cluster.data}/api-key`, 'utf8') })
    await synod.putUser('auth0|shop')
    const shop = synod.asUser('auth0|shop')
    await shop.send({ receiverId: 'violet', messageText: 'Your order has shipped', system: true })
    await violet.page.getByRole('link', { name: /auth0\|shop/ }).click()
    await violet.page.getByRole('log').locator('.note', { hasText: 'Your order has shipped' }).waitFor()
    const answer = { receiverId: 'violet', messageId: 'answer' }
    await shop.sendPartial({ ...answer, messageText: 'It arrives on' })
    await violet.page.locator('.partial', { hasText: 'It arrives on' }).waitFor()
    await shop.send({ ...answer, messageText: 'It arrives on Monday' })
    await violet.sees('It arrives on Monday')
    assert.equal(await violet.page.locator('.partial').count(), 0)
    await synod.suspendUser('violet')
    await violet.page.getByRole('alert').getByText('This account is suspended').waitFor()

    // The demo's registration is open, so this is the answer of a cluster on which it is not.
    const page = await (await browser.newContext({ serviceWorkers: 'block' })).newPage()
    people.push({ name: 'wes', errors: [], context: page.context() })
    await page.route('**/v1/users', (route) => route.fulfill({ status: 403, json: { code: 'not_allowed', detail: '', retryable: false } }))
    await page.goto(proxy.url)
    await page.getByLabel('Name').fill('violet')
    await page.getByLabel('Password').fill('violet has a long password')
    await page.getByRole('button', { name: 'Sign in' }).click()
    await page.getByText('This account is suspended').waitFor()
    await page.getByRole('button', { name: 'Create an account' }).click()
    await page.getByRole('button', { name: 'Create account' }).click()
    await page.getByText('Registration is closed').waitFor()
  })

  // Must run last: the demo does not restart a killed node.
  scenario('users do not notice a killed node', async () => {
    const [sam, tom] = [await join('sam', { udp: true }), await join('tom')]
    const node = proxy.node()
    // This page is served directly by that node.
    const una = await join('una', { url: `http://localhost:${cluster.ports[node - 1] + 3}/`, trusts: true })
    await una.openDirect('tom')
    await una.send('my node lives')
    await una.seesState('my node lives', 'delivered')
    await sam.openDirect('tom')
    await tom.openDirect('sam')
    await sam.send('before')
    await tom.sees('before')
    await cluster.kill(node)
    await sam.send('during')
    await tom.send('me too')
    await tom.sees('during')
    await sam.sees('me too')
    await sam.seesState('during', 'read')
    assert.equal(await sam.page.getByText('Offline').count(), 0)
    assert.deepEqual([...await sam.texts()].sort(), ['before', 'during', 'me too'])
    await una.send('my node is gone')
    await una.seesState('my node is gone', 'delivered')
    await una.search('lives', /my node lives/) // REST calls follow the connection.
  })
})
