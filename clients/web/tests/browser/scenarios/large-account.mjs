// An account with more conversations than the page loads, and long gaps in a conversation.

import assert from 'node:assert/strict'
import {
  account,
  cluster,
  goOffline,
  goOnline,
  inspect,
  join,
  passwordOf,
  peerDevice,
  PHONE,
  proxy,
  scenario,
  screenshot,
  sendBulk,
  until,
  visit,
} from '../support/harness.mjs'

/**
 * The number of conversations in a large account. It is more than the first page of the list and
 * the first search by name cover together.
 */
const LARGE = 180
const SMALL = 20
/**
 * The maximum number of rows that the list may render: those in the viewport, plus those just
 * beyond its edges and around the focused row.
 */
const RENDERED_MAX = 25
/** More users than one request for profiles can return. */
const CROWD = 120
const LATENCY_MS = 150

const range = (length) => Array.from({ length }, (_, at) => at)
/** A date in the past that grows with `at`. */
const timestampOf = (at) => new Date(Date.UTC(2020, 0, 1, at)).toISOString()

/** Scrolls the sidebar down, a screen in each frame, until it has rendered `text`. */
function scrollTo(page, text) {
  return page.waitForFunction((text) => {
    const scroller = document.querySelector('nav .scroll')
    const isRendered = scroller.textContent.includes(text)
    if (!isRendered) scroller.scrollBy(0, scroller.clientHeight)
    return isRendered
  }, text)
}

const imports = new Map()

/**
 * Imports an account once. Its oldest conversation is the group "Attic". After that, it has one
 * conversation with each customer, starting with customer number 0.
 */
function importAccount(name, conversations) {
  const customers = range(conversations - 1).map((at) => `${name}-${at}`)
  const groupId = `${name}-attic`
  const message = (at, senderId, messageText, to) => ({
    type: 'message',
    senderId,
    messageId: `m${at}`,
    timestamp: timestampOf(at),
    messageText,
    ...to,
  })
  const run = async () => {
    await account(name, { password: passwordOf(name) })
    const lines = [
      ...customers.map((userId, at) => ({
        type: 'user',
        userId,
        displayName: `Customer No${at}x`,
      })),
      { type: 'group', groupId, name: 'Attic', members: [name, ...customers.slice(0, CROWD)] },
      message(0, customers[0], 'The door code is pelican', { groupId }),
      ...customers.map((sender, at) =>
        message(at + 1, sender, `Where is order ${at}?`, { receiverId: name }),
      ),
    ]
    await cluster.backend.import(lines)
  }
  if (!imports.has(name)) imports.set(name, run())
  return imports.get(name)
}

/** Signs in to an imported account, and waits until the list has names. */
async function open(name, conversations, options) {
  const [person] = await Promise.all([visit(name, options), importAccount(name, conversations)])
  const { page } = person
  const requests = []
  page.on('request', (request) => {
    const { pathname, search, searchParams } = new URL(request.url())
    // Leave out the requests of the background scan. A new device slowly reads the whole
    // conversation list, in order to join the encrypted conversations.
    const isScan = searchParams.get('limit') === '100'
    if (pathname.startsWith('/v1/') && !isScan) requests.push(pathname + search)
  })
  await page.evaluate(() => {
    new MutationObserver(() => {
      globalThis.showedEmpty ||= document.body.textContent.includes('No conversations yet')
    }).observe(document.body, { childList: true, subtree: true })
  })
  await person.signIn()
  const row = (customer) => page.getByRole('link', { name: `Customer No${customer}x` })
  await row(conversations - 2).waitFor()
  return { person, page, requests, row, rows: page.locator('nav li') }
}

scenario(
  'the first screen and a reconnect take few requests, however long the list is',
  async () => {
    const small = await open('kiosk', SMALL)
    const { page, requests, rows } = await open('helpdesk', LARGE)
    const lists = () => requests.filter((path) => path.startsWith('/v1/conversations?'))
    const receives = async (text) => {
      await cluster.backend
        .asUser(`helpdesk-${LARGE - 2}`)
        .send({ receiverId: 'helpdesk', messageText: text })
      await page.getByRole('link', { name: text }).waitFor()
    }
    assert.deepEqual(
      requests.filter((path) => path.includes('helpdesk-')),
      [],
      'the list brings the names',
    )
    await receives('Hello?')
    await until('the pinned ones are requested', () => lists().length >= 2)
    assert.equal(lists().length, 2, String(requests))
    assert.ok(requests.length <= 2 * small.requests.length, `${requests} against ${small.requests}`)
    assert.ok((await rows.count()) <= RENDERED_MAX)
    assert.equal(await page.evaluate(() => globalThis.showedEmpty), false)

    requests.length = 0
    proxy.dropConnections()
    await until('the page asks for changes', () => lists()[0]?.includes('since='))
    await receives('Anybody?')
    // Allow for a few list requests. Soon after an import, the cluster reports so many changed
    // conversations that the client reloads the first pages of the list instead of applying the
    // changes.
    assert.ok(lists().length <= 3, String(requests))
  },
)

scenario(
  'the list grows by scrolling and by keyboard, and renders only what is in view',
  async () => {
    const { person, page, row, rows } = await open('helpdesk', LARGE)
    await inspect(page, 'large-account')
    await person.tabsTo('Customer No150x')
    await row(148).waitFor()
    await person.tabsTo('Customer No140x')
    assert.ok((await rows.count()) <= RENDERED_MAX)
    assert.equal(await rows.filter({ has: row(140) }).getAttribute('aria-posinset'), '39')

    const scroller = page.locator('nav .scroll')
    await scrollTo(page, 'No100x')
    await row(100).scrollIntoViewIfNeeded()
    assert.ok((await rows.count()) <= RENDERED_MAX)
    assert.match(await page.evaluate(() => document.activeElement.textContent), /No140x/)

    // A conversation that moves to the top does not move those in view.
    const position = () => rows.filter({ has: row(100) }).getAttribute('aria-posinset')
    const before = { position: await position(), box: await row(100).boundingBox() }
    await (await peerDevice('helpdesk')).client.inbox.pin({ kind: 'direct', name: 'helpdesk-1' })
    await until('the pin arrives', async () => (await position()) !== before.position)
    assert.deepEqual(await row(100).boundingBox(), before.box)

    // On a phone, the list keeps its scroll position when the user returns from a conversation.
    await page.setViewportSize(PHONE)
    await row(100).click()
    await person.sees('Where is order 100?')
    await page.getByRole('button', { name: 'Back to the list' }).click()
    await row(100).waitFor()
    await scroller.evaluate((element) => element.scrollTo(0, 0))
    await rows
      .first()
      .getByRole('link', { name: /No1x.*Pinned/ })
      .waitFor()
  },
)

scenario('links, search, forwarding and the archive reach beyond the loaded list', async () => {
  const { person, page, row, rows } = await open('helpdesk', LARGE)
  await person.openDirect('helpdesk-2')
  await person.sees('Where is order 2?')

  await (await person.search('pelican', /Attic.*pelican/)).click()
  await person.sees('The door code is pelican')
  await page.getByRole('button', { name: 'Conversation details' }).click()
  await page.getByRole('button', { name: /^Members/ }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByRole('searchbox').fill('no99x')
  await dialog.getByText('@helpdesk-99').waitFor()
  assert.equal(await dialog.getByRole('listitem').count(), 1)
  await screenshot(page, 'find-member')
  await dialog.getByRole('button', { name: 'Close' }).click()

  await person.search('order', /order 178\?/)
  await scrollTo(page, 'order 115?')
  assert.ok((await rows.count()) <= RENDERED_MAX)
  await page.getByRole('searchbox').fill('No3x')
  await row(3).waitFor()
  await page.getByRole('searchbox').fill('')

  await person.clickAction('pelican', 'Forward')
  await dialog.getByRole('searchbox').fill('helpdesk-0')
  await dialog.getByRole('radio', { name: /No0x/ }).check()
  await dialog.getByRole('button', { name: 'Forward' }).click()
  await person.sees('Where is order 0?')
  await person.seesState('pelican', 'sent')

  await (await peerDevice('helpdesk')).client.inbox.archive({ kind: 'direct', name: 'helpdesk-4' })
  await page.getByRole('button', { name: 'Archived' }).click()
  await row(4).waitFor()
  assert.equal(await rows.count(), 1)
})

scenario(
  'unread conversations beyond the first page are counted, listed and marked read',
  async () => {
    const name = 'seller'
    const senders = range(40).map((at) => cluster.backend.asUser(`${name}-${at}`))
    await importAccount(name, senders.length + 5)
    await Promise.all(
      senders.map((sender) => sender.send({ receiverId: name, messageText: 'Well?' })),
    )
    await senders[0].send({
      groupId: `${name}-attic`,
      messageText: `Ask @${name}`,
      mentions: [name],
    })
    const person = await visit(name)
    const { page } = person
    await person.signIn()
    await page.getByRole('link', { name: /Attic.*1 mention of you 1 unread/ }).waitFor()
    await until('the title counts all', async () => (await page.title()) === '(41) Synod')
    await page.getByRole('button', { name: 'Unread', exact: true }).click()
    await inspect(page, 'unread')
    await page.getByRole('button', { name: 'Mark all as read' }).click()
    await page.getByText('Nothing is unread.').waitFor()
    await until('the title counts none', async () => (await page.title()) === 'Synod')
    await until(
      'the cluster counts none',
      async () => (await cluster.backend.asUser(name).request('get', '/v1/unread')).messages === 0,
    )
  },
)

scenario('a group that was deleted while offline goes away, and its message fails', async () => {
  const [person, owner] = await Promise.all([join('lodger'), account('landlord')])
  const { groupId } = await owner.createGroup({ name: 'Old house', members: [person.name] })
  await person.openGroup('Old house')
  await goOffline()
  await person.sendAndWait('Anybody home?')
  await owner.request('delete', '/v1/groups/{group}', { path: { group: groupId } })
  await goOnline()
  await person.seesState('Anybody home?', 'failed')
  await person.page.getByRole('link', { name: 'Old house' }).waitFor({ state: 'detached' })
})

scenario(
  'on a slow link, scrolling up after an old search hit skips nothing and keeps its place',
  async () => {
    await Promise.all([account('scribe'), account('browser', { password: passwordOf('browser') })])
    const texts = range(400).map((at) => `verse ${at + 1}.`)
    await sendBulk('scribe', 'browser', texts)
    const person = await visit('browser')
    const { page } = person
    await page.route(/\/(v1|messages)\//, async (route) => {
      await new Promise((resolve) => setTimeout(resolve, LATENCY_MS))
      await route.continue()
    })
    await person.signIn()
    await (await person.search('verse 100.', /verse 100\./)).click()
    await person.sees('verse 100.')
    const log = page.getByRole('log')
    await log.evaluate((element) => {
      globalThis.holes = []
      new MutationObserver(() => {
        const seqs = [...element.querySelectorAll('article')].map(({ id }) => Number(id.slice(8)))
        if (seqs.some((seq, at) => seq !== seqs[0] + at)) globalThis.holes.push(String(seqs))
      }).observe(element, { childList: true, subtree: true })
    })
    await page.getByRole('button', { name: 'To the newest message' }).click()
    await person.sees('verse 400.')
    const isLoaded = async () => (await log.getByText('Loading…').count()) === 0
    await until('the newest page is there', isLoaded)
    for (
      let oldest = (await person.texts())[0];
      oldest !== texts[0];
      oldest = (await person.texts())[0]
    ) {
      const top = await log.evaluate((element) => {
        element.scrollTop = 0
        return element.querySelector('article').getBoundingClientRect().top
      })
      await until(
        `the page before ${oldest} is there`,
        async () => (await person.texts())[0] !== oldest && isLoaded(),
      )
      const { y } = await person.message(oldest).boundingBox()
      assert.ok(Math.abs(y - top) < 2, `${oldest} moved from ${top} to ${y}`)
    }
    assert.deepEqual(await page.evaluate(() => globalThis.holes), [])
  },
)
