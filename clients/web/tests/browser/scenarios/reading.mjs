// The read position, threads, and who has read a message.

import assert from 'node:assert/strict'
import { waitForKeyPackages } from '../support/encryption.mjs'
import {
  account,
  axe,
  DESKTOP,
  join,
  peer,
  PHONE,
  scenario,
  screenshot,
  sendBulk,
  until,
} from '../support/harness.mjs'

const HOSTILE = `<img src=x onerror="console.error('synod: ran')"> ${'\u202Ewide'.repeat(30)}`

/** Returns the numbers of the messages `line <number>.` whose end is in the viewport. */
const visibleLines = ({ page }) =>
  page.getByRole('log').evaluate((log) => {
    const { top, bottom } = log.getBoundingClientRect()
    const visible = [...log.querySelectorAll('article')].filter((one) => {
      const end = one.getBoundingClientRect().bottom
      return end > top && end <= bottom + 8
    })
    return visible.map(({ textContent }) => Number(/line (\d+)\./.exec(textContent)?.[1]))
  })

const seesDivider = ({ page }, before) =>
  until(`the divider is in view before ${before}`, () =>
    page.locator('.new').evaluateAll(([divider], before) => {
      const { top, bottom } = divider?.getBoundingClientRect() ?? {}
      return (
        top > divider?.closest('[role=log]').getBoundingClientRect().top &&
        bottom < innerHeight &&
        divider.nextElementSibling.textContent.includes(before)
      )
    }, before),
  )

/**
 * Waits until the read cursor that the cluster stores is at the last visible line, and returns that
 * cursor.
 */
function readsWhatIsVisible(person, rest, kind = 'direct') {
  let read
  let lines
  return until(
    () => `the read cursor ${read} is at the end of ${lines}`,
    async () => {
      lines = await visibleLines(person)
      read = (await rest.listConversations()).conversations.find((row) => row.kind === kind)?.read
      return read === lines.at(-1) && read
    },
  )
}

const setHidden = ({ page }, value) =>
  page.evaluate((value) => {
    Object.defineProperty(document, 'hidden', { value, configurable: true })
    document.dispatchEvent(new Event('visibilitychange'))
  }, value)

async function checkScreen(page, name) {
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme })
    await axe(page, `${name}, ${colorScheme}`)
  }
  await screenshot(page, name)
}

scenario(
  'a conversation opens at the first of 3,000 unread messages, only what was seen is read, and formats follow the locale',
  async () => {
    const [reader, writer] = await Promise.all([account('rhea'), account('rolf')])
    const { conversationId } = await writer.send({ receiverId: 'rhea', messageText: 'line 1.' })
    await reader.markRead(conversationId, 1)
    await sendBulk(
      'rolf',
      'rhea',
      Array.from({ length: 3_000 }, (_, at) => `line ${at + 2}.`),
    )
    // Sign in on a new device, which opens the conversation before it has loaded the conversation
    // list.
    const timeZone = 'Asia/Kolkata'
    const rhea = await join('rhea', { locale: 'nl-NL', timezoneId: timeZone })
    const { page } = rhea
    await rhea.openDirect('rolf')
    await seesDivider(rhea, 'line 2.')
    const time = rhea.message('line 2.').locator('time')
    const sentAt = new Date(await time.getAttribute('datetime'))
    assert.equal(
      await time.textContent(),
      sentAt.toLocaleTimeString('nl', { timeStyle: 'short', timeZone }),
    )
    assert.match(
      await time.getAttribute('title'),
      new RegExp(`^${sentAt.toLocaleDateString('nl', { dateStyle: 'full', timeZone })}`),
    )
    const first = await readsWhatIsVisible(rhea, reader)
    // The cluster stops counting at 1,000.
    const remaining = page.getByRole('button', {
      name: 'To the newest message (at least 1.000 unread)',
    })
    await remaining.waitFor()
    await page.getByRole('log').evaluate((log) => {
      log.scrollTop += 500
    })
    const second = await readsWhatIsVisible(rhea, reader)
    assert.ok(second > first && second < 40, `${first}, then ${second}`)
    await page
      .getByRole('link', { name: 'At least 1.000 unread' })
      .getByText('1.000+', { exact: true })
      .waitFor()
    await until('the title has the count', async () => (await page.title()).startsWith('(1.000+) '))

    await (await rhea.search('line 1500.', /line 1500\./)).click()
    await until('the result is in view', async () => (await visibleLines(rhea)).includes(1_500))
    await remaining.waitFor()
    await page.reload()
    await seesDivider(rhea, `line ${second + 1}.`)
    await checkScreen(page, 'unread')
    await page.getByRole('button', { name: 'To the newest message' }).click()
    await until('the end is in view', async () => (await visibleLines(rhea)).includes(3_001))
    assert.equal(await readsWhatIsVisible(rhea, reader), 3_001)

    // A hidden page marks nothing as read, and does not scroll past the messages that the user has
    // missed.
    await setHidden(rhea, true)
    await sendBulk(
      'rolf',
      'rhea',
      Array.from({ length: 80 }, (_, at) => `line ${at + 3_002}.`),
    )
    await page.getByRole('button', { name: 'To the newest message (80 unread)' }).waitFor()
    await setHidden(rhea, false)
    await seesDivider(rhea, 'line 3002.')
    assert.ok((await readsWhatIsVisible(rhea, reader)) < 3_040)
    await rhea.send('line 3082.')
    await until(
      'sending has read the rest',
      async () => (await reader.listConversations()).conversations[0].read === 3_082,
    )

    const { groupId } = await writer.createChannel({ name: 'Bulletin', members: ['rhea'] })
    for (let line = 1; line <= 30; line += 1)
      await writer.send({ groupId, messageText: `line ${line}.` })
    await page.getByRole('link', { name: /Bulletin.*line 30\./ }).click()
    await seesDivider(rhea, 'line 1.')
    assert.ok((await readsWhatIsVisible(rhea, reader, 'channel')) < 30)
  },
)

scenario(
  'a thread works before and after encryption, and a dialog lists who has read a message',
  async () => {
    const [thea, tobias, tamsin] = await Promise.all([join('thea'), peer('tobias'), peer('tamsin')])
    const { page } = thea
    const team = await tobias.client.groups.create('Planning', ['thea', 'tamsin'])
    const root = await tobias.send(team, 'Where do we meet on Friday?')
    await tamsin.send(team, 'At the station', { thread: root.seq })
    await thea.openGroup('Planning')
    await thea.send('Unrelated: the slides are ready')
    const own = await tobias.sees(team, 'Unrelated: the slides are ready')
    await tamsin.sees(team, own.text)
    await thea.clickAction('Unrelated', 'Who has read it')
    await page.getByRole('list', { name: 'Received by 2' }).waitFor()
    tobias.client.inbox.markRead(own)
    await page.getByRole('list', { name: 'Read by 1' }).getByText('tobias').waitFor()
    await page.getByRole('list', { name: 'Received by 1' }).getByText('tamsin').waitFor()
    await checkScreen(page, 'receipts')
    await page.keyboard.press('Escape')

    const log = page.getByRole('log', { name: 'Messages', exact: true })
    const panel = page.getByRole('region', { name: 'Thread' })
    const composer = page.getByRole('textbox', { name: /^Message to/ })
    const threadComposer = panel.getByRole('textbox', { name: 'Reply in thread' })
    await composer.fill('a draft')
    await thea.clickAction('Where do we meet', 'Reply in thread')
    await threadComposer.fill('Fine by me')
    await page.keyboard.press('Enter')
    assert.equal((await tobias.sees(team, 'Fine by me')).thread, root.seq)
    await log.getByRole('button', { name: '2 replies' }).waitFor()
    await thea.sees('Fine by me', panel)
    assert.deepEqual(await thea.texts(panel), [root.text, 'At the station', 'Fine by me'])
    assert.equal(await composer.inputValue(), 'a draft')
    await checkScreen(page, 'thread')
    await threadComposer.press('Escape')
    await panel.waitFor({ state: 'detached' })

    await waitForKeyPackages(thea, 'tamsin')
    await tobias.client.encryption.enable(team)
    const secret = await tobias.send(team, HOSTILE)
    await page.setViewportSize({ ...PHONE, width: 360 })
    await thea.clickAction('onerror', 'Reply in thread')
    await log.waitFor({ state: 'hidden' })
    await threadComposer.fill('سري')
    await page.keyboard.press('Enter')
    const { thread, encryption } = await tobias.sees(team, 'سري')
    assert.deepEqual([thread, encryption], [secret.seq, 'opened'])
    await tobias.send(team, 'Also secret', { thread: secret.seq })
    await panel.getByText('Also secret').waitFor()
    await axe(page, 'a narrow thread')
    await page.getByRole('button', { name: 'Close the thread' }).click()
    await thea.message('Also secret').getByRole('button', { name: 'In thread:' }).waitFor()
    assert.ok(
      await log.evaluate(({ scrollWidth, clientWidth }) => scrollWidth <= clientWidth),
      'the link to the thread fits',
    )
    await page.setViewportSize(DESKTOP)
  },
)
