// Tests the steps under "Try it" on the pages of the marketplace, the support inbox and the
// assistant. examples.test.mjs provides the node and the browser.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { until } from './support.mjs'

const composerOf = (scope) => scope.getByRole('textbox', { name: /^Message to/ })
const button = (scope, name) => scope.getByRole('button', { name })
const inLog = (scope, text) => scope.getByRole('log').getByText(text)

async function say(scope, text) {
  await composerOf(scope).fill(text)
  await composerOf(scope).press('Enter')
  await scope.locator('article.own[id]', { hasText: text }).waitFor()
}

/**
 * Defines the tests of the example products. `launch` starts a product's backend, and `open` opens
 * a page in a separate browser.
 */
export function testProducts({ launch, open, screenshot }) {
  test('the marketplace has a conversation for each listing and buyer', async () => {
    await launch('marketplace')
    const [ann, ben, cleo] = await Promise.all(
      ['ann', 'ben', 'cleo'].map((user) => open(`http://localhost:3010/?user=${user}`)),
    )
    async function ask(page, title, text) {
      await button(page.locator('.listing', { hasText: title }), 'Ask the seller').click()
      await page.getByRole('heading', { name: title }).waitFor()
      await say(page, text)
    }
    await ann.getByText('Nobody has written yet.').waitFor()
    await ask(ben, 'Road bike', 'Is the bike still there?')
    await ask(ben, 'Desk lamp', 'Does the lamp come with a bulb?')
    await ask(ben, 'Road bike', 'I could come on Friday.')
    await ask(cleo, 'Road bike', 'Would you take €400?')
    await ann.getByText('(4 new)').waitFor()
    for (const name of [/Desk lamp · Ben/, /Road bike · Ben/, /Road bike · Cleo/])
      await button(ann, name).locator('img').waitFor()
    assert.equal(await ann.locator('.conversation').count(), 3)

    await button(ann, /Road bike · Ben/).click()
    await say(ann, 'Yes, Friday at six is fine.')
    await inLog(ben, 'Friday at six').waitFor()
    await ann.getByText('(2 new)').waitFor()
    const text = inLog(ann, 'Friday at six')
    assert.equal(await text.evaluate((node) => getComputedStyle(node).color), 'rgb(255, 255, 255)')
    await screenshot(ann, 'marketplace')

    await button(ann.locator('article', { hasText: 'still there' }), /^Actions/).click()
    assert.doesNotMatch(await ann.getByRole('menu').innerText(), /Delete|Forward|thread/)
    await ann.keyboard.press('Escape')
    await button(ann, 'Conversation details').click()
    assert.doesNotMatch(
      await ann.getByRole('dialog').innerText(),
      /Leave|Rename|Delete(?! for me)|Disappear/,
    )
    await button(ann, /^Block/).click()
    await button(ann.getByRole('dialog').last(), /^Block/).click()
    await button(ann.getByRole('dialog'), /^Unblock/).waitFor()
    await composerOf(ben).fill('Hello?')
    await composerOf(ben).press('Enter')
    await ben.locator('[data-state=failed]').waitFor()
    await Promise.all([ann, ben, cleo].map((page) => page.close()))
  })

  test('agents share tickets, and the customer sees none of their notes', async () => {
    await launch('support-inbox')
    const [kim, ada, tom] = await Promise.all(
      ['', 'inbox.html?user=ada', 'inbox.html?user=tom'].map((path) =>
        open(`http://localhost:3011/${path}`),
      ),
    )
    const show = (page, label) => page.getByLabel('Tickets').selectOption({ label })
    const ticket = (page) => button(page, /^Where is my parcel\? · .*Kim Lee/)
    const notes = (page) => page.locator('synod-conversation')
    await kim.getByLabel('Your question').fill('Where is my parcel?')
    await button(kim, 'Ask us').click()
    await inLog(kim, 'Where is my parcel?').waitFor()
    assert.equal(await button(kim, /encrypt|details|voice/i).count(), 0)

    // Escape closes the chat's menu first, and only then the site's dialog.
    await button(kim, /^Actions/).click()
    await kim.getByRole('menu').waitFor()
    await kim.keyboard.press('Escape')
    await kim.getByRole('menu').waitFor({ state: 'detached' })
    assert.ok(await composerOf(kim).isVisible())
    await kim.keyboard.press('Escape')
    await composerOf(kim).waitFor({ state: 'hidden' })

    for (const agent of [ada, tom]) await ticket(agent).click()
    await button(ada, 'Take').click()
    await inLog(ada, 'Ada took this ticket.').waitFor()
    await say(ada.locator('synod-chat'), 'It is with your neighbour.')
    await kim.getByText('(2 new)').waitFor()
    await say(notes(ada), 'The courier does this a lot.')
    await inLog(notes(tom), 'The courier does this a lot.').waitFor()
    await tom.getByRole('searchbox').fill('courier')
    await tom.getByText('No messages found.').waitFor()
    await tom.getByRole('searchbox').fill('')
    await Promise.all([show(ada, 'Mine'), show(tom, 'Mine')])
    await Promise.all([ticket(ada).waitFor(), tom.getByText('No tickets here.').waitFor()])
    await screenshot(ada, 'support-inbox')
    await button(kim, /^Your ticket/).click()
    await inLog(kim, 'It is with your neighbour.').waitFor()
    assert.equal(await kim.getByText(/courier/).count(), 0)
    await screenshot(kim, 'support-widget')

    await button(ada, 'Close').click()
    await kim.getByText('You cannot write in this conversation.').waitFor()
    await ada.getByText('No tickets here.').waitFor()
    await show(tom, 'Closed')
    await ticket(tom).waitFor()
    await button(tom, 'Take').click()
    await say(kim, 'Found it, thanks!')
    await Promise.all([kim, ada, tom].map((page) => page.close()))
  })

  test('an answer is formatted as it streams, can be stopped, and is withdrawn if it fails', async () => {
    await launch('assistant')
    const page = await open('http://localhost:3012/')
    await page.context().grantPermissions(['clipboard-read', 'clipboard-write'])
    const partial = page.locator('.partial')
    const answers = page.locator('article[id]:not(.own)')
    const hasLoadedHighlighter = () =>
      page.evaluate(() =>
        performance.getEntriesByType('resource').some(({ name }) => name.includes('highlighter')),
      )
    await page.getByText('What would you like to know?').waitFor()
    assert.equal(await hasLoadedHighlighter(), false)

    // Check that a streamed answer is not collapsed. A stored message is collapsed after 1,500
    // characters, and the fourth table of this answer comes after that point.
    await say(page, 'Something long, please')
    await partial.getByRole('heading', { name: 'Sorting a list' }).first().waitFor()
    const bubble = await partial.elementHandle()
    await partial.locator('[data-scope=keyword]').first().waitFor()
    await partial.getByRole('table').nth(3).waitFor()
    assert.doesNotMatch(await partial.innerText(), /\*\*|```|\||##|Show more/)
    await button(page, 'Stop this answer').click()
    await answers.waitFor()
    assert.ok(
      await bubble.evaluate((node) => node.isConnected && node.id),
      'it is the same element',
    )
    assert.ok((await answers.getByRole('table').count()) < 8)
    assert.doesNotMatch(await answers.innerText(), /```|Show more/)
    const fromEnd = await page
      .getByRole('log')
      .evaluate((log) => log.scrollHeight - log.scrollTop - log.clientHeight)
    assert.ok(fromEnd < 2, 'the log did not jump back to the start of the answer')

    await say(page, 'This will fail')
    await until('the second answer is stored', async () => {
      assert.ok((await partial.count()) <= 1, 'the failed attempt is withdrawn')
      return (await answers.count()) === 2
    })
    assert.equal(await partial.count(), 0)
    await button(answers.last(), 'Copy the code').click()
    const clipboard = () => page.evaluate(() => navigator.clipboard.readText())
    await until('the code is copied', async () => (await clipboard()).startsWith('// Numbers need'))
    await screenshot(page, 'assistant')
    await button(answers.last(), /^Actions/).click()
    await page.getByRole('menuitem', { name: 'Copy the answer' }).click()
    await until('the answer is copied', async () => (await clipboard()).startsWith('## Sorting'))
    await page.close()
  })
}
