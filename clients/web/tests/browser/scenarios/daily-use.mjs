// What people do in a chat every day: menus, gestures, emoji, shortcuts, drafts, pins and link previews.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { allowMicrophone } from '../support/browser.mjs'
import { waitForKeyPackages } from '../support/encryption.mjs'
import { DOT, drawPicture } from '../support/files.mjs'
import {
  cluster,
  fetchAs,
  goOffline,
  goOnline,
  inspect,
  join,
  newDevice,
  onCleanup,
  peer,
  PHONE,
  scenario,
  sendBulk,
  until,
} from '../support/harness.mjs'

const composerOf = ({ page }) => page.getByRole('textbox', { name: /^Message to/ })
const rowOf = ({ page }, name) => page.getByRole('navigation').getByRole('link', { name })

async function chooseInList(person, name, entry) {
  await rowOf(person, name).click({ button: 'right' })
  await person.menuItem(entry).click()
}

scenario(
  'the level, the mark and deleting follow the user to another browser, also from offline',
  async () => {
    const [person, friend] = await Promise.all([join('day-reader'), peer('day-writer')])
    const { page } = person
    const other = await newDevice(person)
    const team = await friend.client.groups.create('Harbour', [person.name])
    await friend.send(team, 'first')
    await person.openGroup('Harbour')
    await page.getByRole('button', { name: 'Conversation details' }).click()
    await page.getByLabel('Only mentions').check()
    await inspect(page, 'level')
    await page.getByRole('button', { name: 'Mark as unread' }).click()
    await rowOf(other, /Harbour.*Only mentions.*Marked as unread/).waitFor()
    // The user read the conversation before marking it as unread. After reconnecting, the client
    // must not send that read confirmation again, because it would remove the unread mark.
    await goOffline()
    await goOnline()
    await friend.send(team, 'plain')
    await friend.send(team, '@all hands', { mentionAll: true })
    await rowOf(other, /1 mention of you.*2 unread/).waitFor()
    await until('only the mention counts', async () => (await other.page.title()) === '(1) Synod')
    await rowOf(person, /2 unread/).waitFor()
    const entry = await fetchAs(
      person.name,
      `/v1/conversations/${friend.client.conversationId(team)}`,
    )
    assert.equal((await entry.json()).markedUnread, true)
    await other.openGroup('Harbour')
    await other.page.locator('.mention.me', { hasText: '@all' }).waitFor()
    await rowOf(person, /unread/).waitFor({ state: 'detached' })

    await goOffline()
    await chooseInList(person, 'Harbour', 'Delete for me')
    await inspect(page, 'delete-history')
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click()
    await rowOf(person, 'Harbour').waitFor({ state: 'detached' })
    await friend.send(team, 'written meanwhile')
    await goOnline()
    await other.message('hands').waitFor({ state: 'detached' })
    await other.sees('written meanwhile')
    await person.openGroup('Harbour')
    await person.sees('written meanwhile')
    assert.deepEqual(await person.texts(), ['written meanwhile'])

    await composerOf(person).pressSequentially('@a')
    await page.getByRole('option', { name: '@all' }).click()
    await page.keyboard.press('Enter')
    assert.equal((await friend.sees(team, '@all')).mentionAll, true)
  },
)

scenario(
  'a right click copies, pins and reacts with any emoji, and nothing is fetched from elsewhere',
  async () => {
    const permissions = ['clipboard-read', 'clipboard-write']
    const [person, friend] = await Promise.all([
      join('day-mouse', { permissions }),
      peer('day-mouse-friend'),
    ])
    const { page } = person
    const origins = new Set()
    page.on('request', (request) => origins.add(new URL(request.url()).origin))
    await friend.send(person.name, 'The code is 4711')
    await person.openDirect(friend.name)
    const choose = async (entry) => {
      await person.message('4711').locator('.text').click({ button: 'right' })
      await person.menuItem(entry).click()
    }
    await choose('Copy')
    await until(
      'it is copied',
      async () =>
        (await page.evaluate(() => navigator.clipboard.readText())) === 'The code is 4711',
    )
    await choose('Pin')
    await choose('More reactions')
    await page.getByRole('button', { name: 'grinning face', exact: true }).waitFor()
    await inspect(page, 'emoji')
    await page.getByRole('searchbox', { name: 'Search emoji' }).fill('rocket')
    await page.keyboard.press('Enter')
    await friend.sees(person.name, ({ reactions }) => reactions[0]?.text === '🚀')
    await person.message('4711').locator('.text').click({ button: 'right' })
    await inspect(page, 'message-menu')
    await page.keyboard.press('Escape')

    await composerOf(person).pressSequentially('see www.example.com or ann@example.com :tad')
    await page.getByRole('option', { name: ':tada:' }).waitFor()
    await page.keyboard.press('Enter')
    await page.keyboard.press('Enter')
    await friend.sees(person.name, 'see www.example.com or ann@example.com 🎉')
    await person.sees('🎉')
    const targets = await person
      .message('🎉')
      .getByRole('link')
      .evaluateAll((links) => links.map(({ href }) => href))
    assert.deepEqual(targets, ['https://www.example.com/', 'mailto:ann@example.com'])

    // Send many more messages, so that the pinned message is far older than those that a new device
    // fetches.
    await sendBulk(
      friend.name,
      person.name,
      Array.from({ length: 150 }, (_, at) => `filler ${at}`),
    )
    const last = await friend.send(person.name, 'the end')
    await cluster.backend.asUser(person.name).markRead(last.conversation, last.seq)
    const other = await newDevice(person)
    await other.openDirect(friend.name)
    await other.page.getByRole('button', { name: /^Pinned message.*4711/ }).click()
    await other.sees('4711')
    await other.page.getByRole('button', { name: 'Pinned messages' }).click()
    await inspect(other.page, 'pins')
    await friend.client.messages.delete({ ...last, seq: 1 })
    await page.getByRole('button', { name: 'Pinned messages' }).waitFor({ state: 'detached' })
    assert.deepEqual(
      [...origins].filter((origin) => !/^https?:\/\/(127\.0\.0\.1|localhost)/.test(origin)),
      [],
    )
  },
)

scenario(
  'on a touch screen, a long press opens the menu, a swipe replies, and Enter adds a line',
  async () => {
    const [person, friend] = await Promise.all([
      join('day-finger', { viewport: PHONE, isMobile: true, hasTouch: true }),
      peer('day-finger-friend'),
    ])
    const { page } = person
    const question = await friend.send(person.name, 'Tea or coffee?')
    await person.openDirect(friend.name)
    await person.sees('Tea or coffee?')
    const more = page.getByRole('button', { name: 'Actions for this message' })
    assert.equal(await more.evaluate((button) => getComputedStyle(button).opacity), '0')
    const { x, y } = await person.message('Tea').locator('.text').boundingBox()
    const session = await person.context.newCDPSession(page)
    const touch = (type, by) =>
      session.send('Input.dispatchTouchEvent', {
        type,
        touchPoints: by === undefined ? [] : [{ x: x + 10 + by, y: y + 10 }],
      })

    await touch('touchStart', 0)
    await page.getByRole('menu').waitFor()
    await touch('touchEnd')
    await person.menuItem('React with 👍').tap()
    await friend.sees(person.name, ({ reactions }) => reactions[0]?.text === '👍')

    await touch('touchStart', 0)
    for (const by of [20, 50, 90]) await touch('touchMove', by)
    await touch('touchEnd')
    await page.getByText('Replying to').waitFor()
    await composerOf(person).pressSequentially('Tea\nplease')
    await page.getByRole('button', { name: 'Send', exact: true }).tap()
    assert.equal((await friend.sees(person.name, 'Tea\nplease')).replyTo, question.seq)
    assert.equal(await page.getByText('In a thread').count(), 0)
  },
)

scenario(
  'shortcuts edit, switch and search, and a draft keeps its files and its quote',
  async () => {
    const [person, friend] = await Promise.all([join('day-keys'), peer('day-keys-friend')])
    const { page } = person
    const { keyboard } = page
    await friend.send(
      await friend.client.groups.create('Allotment', [person.name]),
      'a needle elsewhere',
    )
    const lines = Array.from({ length: 200 }, (_, at) =>
      at % 70 === 30 ? `needle ${at}` : `hay ${at}`,
    )
    await sendBulk(friend.name, person.name, lines)
    const question = await friend.send(person.name, 'Which file?')
    await cluster.backend.asUser(person.name).markRead(question.conversation, question.seq)
    await person.openDirect(friend.name)
    await person.send('a typo')
    await person.seesState('a typo', 'sent')
    await keyboard.press('ArrowUp')
    await page.getByText('Editing').waitFor()
    await composerOf(person).fill('no typo')
    await keyboard.press('Enter')
    await friend.sees(person.name, 'no typo')

    await person.clickAction('Which file?', 'Reply')
    await page
      .locator('form input[type=file]')
      .setInputFiles({ name: 'dot.png', mimeType: 'image/png', buffer: DOT })
    await page.getByRole('button', { name: 'Remove dot.png' }).waitFor()
    await keyboard.type('this one')
    await keyboard.press('Control+k')
    await page.getByRole('combobox').fill('allot')
    await inspect(page, 'switcher')
    await keyboard.press('Enter')
    await person.sees('a needle elsewhere')
    await rowOf(person, /Draft.*this one/).waitFor()
    await page.reload()
    await rowOf(person, /Draft.*this one/).waitFor()
    await page.getByRole('searchbox').press('ArrowDown')
    await keyboard.press('ArrowDown')
    await keyboard.press('ArrowUp')
    await keyboard.press('Enter')
    await page.getByRole('button', { name: 'Remove dot.png' }).waitFor()
    await composerOf(person).press('Enter')
    const answer = await friend.sees(person.name, 'this one')
    assert.deepEqual([answer.replyTo, answer.attachments[0].name], [question.seq, 'dot.png'])
    await until('the draft is gone', async () => {
      const draft = await page.getByRole('button', { name: /Remove dot.png|^Cancel/ }).count()
      return draft === 0
    })

    await until('the node has indexed them', async () => {
      const { messages } = await friend.client.messages.search('needle', {
        conversation: question.conversation,
      })
      return messages.length === 3
    })
    await keyboard.press('Control+Shift+f')
    await keyboard.type('needle')
    await page.getByText('1 of 3').waitFor()
    await keyboard.press('Enter')
    await page.locator('article.highlighted', { hasText: 'needle 100' }).waitFor()
    await page.locator('.floating', { hasText: 'Today' }).waitFor()
    await inspect(page, 'conversation-search')
    const { y } = await person.message('needle 100').boundingBox()
    assert.ok(y > 100 && y < 650, `the match is on the screen, and not at ${y}`)
    await keyboard.press('Escape')
    await keyboard.press('Control+/')
    await page.getByRole('dialog', { name: 'Keyboard shortcuts' }).waitFor()
    await inspect(page, 'shortcuts')
  },
)

scenario(
  'a link gets a preview that only the node fetches, and in an encrypted conversation only on request',
  async () => {
    const [person, friend] = await Promise.all([join('day-links'), peer('day-links-friend')])
    const { page } = person
    const picture = await drawPicture(page, 1200, 630, 'image/png')
    const requests = []
    const site = createServer((request, response) => {
      requests.push(request.url)
      if (request.url === '/cover.png')
        return response.setHeader('content-type', 'image/png').end(picture)
      response.setHeader('content-type', 'text/html')
      response.end(
        `<title>Page ${request.url}</title><meta property="og:image" content="/cover.png">`,
      )
    }).listen(0, '127.0.0.1')
    onCleanup(() => site.close())
    await once(site, 'listening')
    const url = `http://127.0.0.1:${site.address().port}`
    await cluster.synod('settings', 'set', 'link_previews=true')
    onCleanup(() => cluster.synod('settings', 'set', 'link_previews=false'))
    await person.openDirect(friend.name)
    await until('the page knows the setting', async () => {
      const [response] = await Promise.all([page.waitForResponse('**/v1/policies'), page.reload()])
      return (await response.json()).linkPreviews
    })

    await composerOf(person).fill(`look: ${url}/open`)
    await page.getByRole('button', { name: 'Remove the preview' }).waitFor()
    await page.keyboard.press('Enter')
    const { linkPreview } = await friend.sees(person.name, `look: ${url}/open`)
    assert.match(linkPreview.image, /^data:image\/jpeg/)
    await person.message('Page /open').locator('img').waitFor()
    await friend.send(person.name, 'no link here', {
      linkPreview: { ...linkPreview, title: 'Forged' },
    })
    await person.sees('no link here')
    assert.equal(await page.getByText('Forged').count(), 0)

    await waitForKeyPackages(friend, person.name)
    await friend.client.encryption.enable({ kind: 'direct', name: person.name })
    await page.getByRole('button', { name: /^Encrypted/ }).waitFor()
    await composerOf(person).fill(`${url}/unasked`)
    await page.getByRole('button', { name: 'Add a preview' }).waitFor()
    await inspect(page, 'link-preview')
    await composerOf(person).fill(`${url}/asked`)
    await page.getByRole('button', { name: 'Add a preview' }).click()
    await page.getByRole('button', { name: 'Remove the preview' }).waitFor()
    await composerOf(person).press('Enter')
    await friend.sees(
      person.name,
      (message) => message.encryption && message.linkPreview?.title === 'Page /asked',
    )
    assert.deepEqual(requests, ['/open', '/cover.png', '/asked', '/cover.png'])
  },
)

scenario('a voice note can be heard before it is sent', async () => {
  const [person, friend] = await Promise.all([join('day-voice'), peer('day-voice-friend')])
  const { page } = person
  await allowMicrophone(page)
  await person.openDirect(friend.name)
  await page.getByRole('button', { name: 'Record a voice note' }).click()
  await page.getByRole('timer').getByText('0:01').waitFor()
  await page.getByRole('button', { name: 'Stop and listen' }).click()
  await page.getByRole('button', { name: 'Play Voice note' }).click()
  await until('it plays', () =>
    page.locator('form audio').evaluate((audio) => audio.played.length > 0),
  )
  await inspect(page, 'voice-preview')
  assert.deepEqual(await friend.messages(person.name), [])
  await page.getByRole('button', { name: 'Send the voice note' }).click()
  await friend.sees(person.name, ({ uris }) => uris[0]?.includes('voice=true'))
})

scenario("the page has the browser's language and its direction", async () => {
  const [person, friend] = await Promise.all([
    join('day-arabic', { locale: 'ar-EG' }),
    peer('day-arabic-friend'),
  ])
  const { page } = person
  await friend.send(person.name, 'Hello!')
  await person.openDirect(friend.name)
  await person.sees('Hello!')
  assert.deepEqual(await page.locator('html').evaluate(({ lang, dir }) => [lang, dir]), [
    'ar',
    'rtl',
  ])
  await inspect(page, 'arabic')
})
