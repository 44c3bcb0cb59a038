// Accessibility: axe, and use by keyboard.

import assert from 'node:assert/strict'
import { axe, join, peer, scenario, screenshot } from '../support/harness.mjs'

scenario(
  'axe finds no accessibility violations in light, dark, wide and narrow layouts',
  async () => {
    const [ola, pia] = await Promise.all([join('ola'), peer('pia')])
    await pia.send('ola', 'hello')
    await ola.openDirect('pia')
    await ola.send('hello yourself')
    await ola.seesState('yourself', 'delivered')
    await screenshot(ola.page, 'conversation')
    for (const colorScheme of ['light', 'dark']) {
      await ola.page.emulateMedia({ colorScheme })
      await axe(ola.page, `a conversation, ${colorScheme}`)
      for (const name of ['New conversation', 'Settings', 'Conversation details']) {
        await ola.page.getByRole('button', { name }).click()
        await ola.page.getByRole('dialog').waitFor()
        await axe(ola.page, `${name}, ${colorScheme}`)
        await ola.page.keyboard.press('Escape')
      }
    }
    await ola.page.setViewportSize({ width: 360, height: 640 })
    await axe(ola.page, 'a narrow conversation')
    await ola.page.getByRole('button', { name: 'Back to the list' }).click()
    await axe(ola.page, 'a narrow list')
  },
)

scenario('starting a conversation, sending, reacting and replying work by keyboard', async () => {
  const [amy, bill] = await Promise.all([join('amy'), peer('bill')])
  const { keyboard } = amy.page
  await amy.tabsTo('New conversation')
  await keyboard.press('Enter')
  await amy.page.getByLabel('Participants').and(amy.page.locator(':focus')).waitFor()
  await keyboard.type('bill')
  await keyboard.press('Enter')
  await amy.page.getByRole('button', { name: 'Remove bill' }).waitFor()
  await keyboard.press('Enter')
  await amy.page.getByRole('heading', { name: 'bill' }).waitFor()
  await amy.tabsTo('Message to bill')
  await keyboard.type('hands off the mouse')
  await keyboard.press('Enter')
  await amy.seesState('mouse', 'delivered')
  await amy.tabsTo('Actions for this message', 'Shift+Tab')
  await keyboard.press('Enter')
  await amy.page.getByRole('menu').waitFor()
  await amy.tabsTo('React with 😂', 'ArrowRight')
  await keyboard.press('Enter')
  const first = await bill.sees('amy', ({ reactions }) =>
    reactions.some(({ user, text }) => user === 'amy' && text === '😂'),
  )
  await keyboard.press('Enter') // The focus returned to the menu button.
  await amy.tabsTo('Reply', 'ArrowDown')
  await keyboard.press('Enter')
  await keyboard.type('or lose it')
  await keyboard.press('Enter')
  assert.equal((await bill.sees('amy', 'or lose it')).replyTo, first.seq)
})
