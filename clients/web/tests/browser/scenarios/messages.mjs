// Sending, receiving and changing messages.

import assert from 'node:assert/strict'
import { account, join, scenario, sendBulk } from '../support/harness.mjs'

scenario('two users chat and see sent, delivered and read states', async () => {
  const [ann, bea] = await Promise.all([join('ann'), join('bea')])
  await ann.openDirect('bea')
  await ann.send('hello, <b>Bea</b>')
  await ann.seesState('hello, <b>Bea</b>', 'delivered')
  await bea.page
    .getByRole('link', { name: /ann/ })
    .getByText('1 unread')
    .waitFor({ state: 'attached' })
  await bea.page.getByRole('link', { name: /ann/ }).click()
  await bea.sees('hello, <b>Bea</b>')
  await ann.seesState('hello, <b>Bea</b>', 'read')
  await bea.send('and hello to you')
  await ann.sees('and hello to you')
})

scenario('a message is edited, replied to, reacted to, found and deleted', async () => {
  const [mia, ned] = await Promise.all([join('mia'), join('ned')])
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

scenario('no message breaks the page, and a rendering error stays within its message', async () => {
  const [mal, vic] = await Promise.all([join('mallory'), join('victim')])
  const uri = 'https://example.org/twice'
  await mal.openDirect('victim')
  await vic.openDirect('mallory')
  await sendBulk('mallory', 'victim', [
    { messageText: 'a repeated URI', attachmentURI: [uri, uri] },
    {
      messageText: 'odd URIs',
      attachmentURI: ['javascript:alert(1)', 'http://[', '%', '#name=%ff&size=1e999', '__proto__'],
    },
    ...['day 1', 'at 1', '__proto__'].map((messageId) => ({
      messageId,
      messageText: `the id ${messageId}`,
      timestamp: 'never',
    })),
    `marks a${'\u0301'.repeat(30)} and \u202e\u0000 controls`,
  ])
  await mal.send('still working')
  for (const one of [mal, vic])
    for (const text of ['a repeated URI', 'the id day 1', 'still working']) await one.sees(text)
  assert.equal(await vic.page.getByRole('link', { name: 'twice example.org' }).count(), 2)
  assert.deepEqual(vic.errors, [])

  // Inject a fault into the rendering of one link, because no real message is known to make
  // rendering throw.
  await vic.page.evaluate(() => {
    const { setAttribute } = Element.prototype
    Element.prototype.setAttribute = function (name, value) {
      if (name === 'href' && value.endsWith('/fault')) throw new Error('injected')
      setAttribute.call(this, name, value)
    }
  })
  for (const text of ['https://example.org/fault', 'after the fault']) await mal.sendAndWait(text)
  await vic.page.getByText('This message cannot be shown.').waitFor()
  await vic.sees('after the fault')
  assert.match(vic.errors.splice(0).join('\n'), /^synod: cannot render a message/)
})

scenario('system messages and streamed answers are shown', async () => {
  const violet = await join('violet')
  const shop = await account('auth0|shop')
  await shop.send({ receiverId: 'violet', messageText: 'Your order has shipped', system: true })
  await violet.page.getByRole('link', { name: /auth0\|shop/ }).click()
  await violet.page
    .getByRole('log')
    .locator('.note', { hasText: 'Your order has shipped' })
    .waitFor()
  const answer = { receiverId: 'violet', messageId: 'answer' }
  await shop.sendPartial({ ...answer, messageText: 'It arrives on' })
  await violet.page.locator('.partial', { hasText: 'It arrives on' }).waitFor()
  await shop.send({ ...answer, messageText: 'It arrives on Monday' })
  await violet.sees('It arrives on Monday')
  assert.equal(await violet.page.locator('.partial').count(), 0)
})
