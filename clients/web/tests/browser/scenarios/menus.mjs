// Menus and popups at the edges of a small screen.

import { account, join, PHONE, scenario, screenshot, until } from '../support/harness.mjs'

/** A phone whose keyboard is open. */
const SHORT = { width: 320, height: 300 }
const SMALL = { width: 320, height: 490 }

/** Waits until every side of each element is on the screen, and nothing covers it. */
function isWhollyVisible(what, elements) {
  return until(`${what} is wholly visible`, () =>
    elements.evaluateAll(
      (all) =>
        all.length > 0 &&
        all.every((element) => {
          const { left, right, top, bottom } = element.getBoundingClientRect()
          const x = (left + right) / 2
          const y = (top + bottom) / 2
          return [
            [left + 2, y],
            [right - 2, y],
            [x, top + 2],
            [x, bottom - 2],
          ].every((point) => element.contains(document.elementFromPoint(...point)))
        }),
    ),
  )
}

scenario('every menu is wholly visible at each edge of a small screen', async () => {
  const members = Array.from(
    { length: 14 },
    (_, at) => `menu-member-${String(at).padStart(2, '0')}`,
  )
  const [person, other] = await Promise.all([
    join('menu-owner', { viewport: PHONE }),
    ...members.map((name) => account(name)),
  ])
  const { page } = person
  const owner = await account(person.name)
  const { groupId } = await owner.createGroup({ name: 'Edges', members })
  for (let at = 10; at < 30; at += 1)
    await (at % 2 ? other : owner).send({ groupId, messageText: `line ${at}` })
  await person.openGroup('Edges')
  await person.sendAndWait('the newest')
  await person.seesState('the newest', 'sent')

  /** Clicks from a script, because Playwright would scroll first. */
  const toggle = (button) => button.evaluate((element) => element.click())
  const more = (text) =>
    person.message(text).getByRole('button', { name: 'Actions for this message' })
  for (const viewport of [PHONE, SMALL, SHORT]) {
    await page.setViewportSize(viewport)
    for (const [text, block] of [
      ['the newest', 'end'],
      ['line 29', 'end'],
      ['line 22', 'start'],
      ['line 21', 'end'],
      ['line 20', 'end'],
    ]) {
      await person
        .message(text)
        .evaluate((article, block) => article.scrollIntoView({ block }), block)
      await toggle(more(text))
      const where = `the menu of ${text} at ${viewport.height} px`
      const items = page.getByRole('menu').locator('button')
      await isWhollyVisible(where, page.getByRole('dialog'))
      // The menu scrolls if it is taller than the screen.
      await isWhollyVisible(`the start of ${where}`, items.first())
      if (viewport === PHONE && text === 'the newest') await screenshot(page, 'menu')
      await page.keyboard.press('End')
      await isWhollyVisible(`the end of ${where}`, items.last())
      await page.keyboard.press('Escape')
    }
  }

  await page.getByRole('textbox', { name: /^Message to/ }).fill('@menu')
  await isWhollyVisible('the list of mentions', page.getByRole('listbox'))
  await page.keyboard.press('ArrowUp')
  await isWhollyVisible('the last mention', page.getByRole('option').last())
  await page.keyboard.press('Escape')

  await page.getByRole('button', { name: 'Conversation details' }).click()
  await page.getByRole('button', { name: /^Members/ }).click()
  const manage = page.getByRole('button', { name: `Manage ${members[9]}` })
  await manage.evaluate((button) => button.scrollIntoView({ block: 'end' }))
  await toggle(manage)
  await isWhollyVisible(
    'the menu of a member',
    page.getByRole('button', { name: /^(Make \w+|Remove|Ban)$/ }),
  )
})
