// Writing messages: input methods, pasting and drafts.

import assert from 'node:assert/strict'
import { account, goOffline, goOnline, join, peer, scenario } from '../support/harness.mjs'

scenario(
  'text from input methods, phone keyboards and office programs arrives as meant',
  async () => {
    const [ken] = await Promise.all([join('kenji'), account('yuki')])
    const { page } = ken
    await ken.openDirect('yuki')
    const input = ken.page.getByRole('textbox', { name: /^Message to/ })
    await input.fill('日本')
    for (const ime of [{ isComposing: true }, { keyCode: 229 }])
      await input.dispatchEvent('keydown', { key: 'Enter', ...ime })
    assert.equal(await input.inputValue(), '日本')

    await ken.send('\n  a: 1\n  b: 2\n')
    await ken.sees('b: 2')
    assert.deepEqual(await ken.texts(), ['  a: 1\n  b: 2'])

    const pastesAsText = (types) =>
      input.evaluate((area, types) => {
        const clipboardData = new DataTransfer()
        for (const type of types) clipboardData.setData(type, 'cell')
        clipboardData.items.add(new File([], 'image.png', { type: 'image/png' }))
        return area.dispatchEvent(
          new ClipboardEvent('paste', { clipboardData, bubbles: true, cancelable: true }),
        )
      }, types)
    assert.equal(await pastesAsText(['text/plain', 'text/html']), true, 'cells of a spreadsheet')
    assert.equal(await pastesAsText(['text/html']), false, 'a picture from a web page')
    assert.equal(await pastesAsText(['text/plain']), false, 'a file with its name')

    await page.getByRole('button', { name: 'New conversation' }).click()
    await page.getByLabel('Participants').fill('yuki')
    await page.getByLabel('Group name').fill('ก'.repeat(90))
    await page.getByRole('button', { name: 'Create group' }).click()
    await page.getByRole('heading', { name: 'ก'.repeat(85) }).waitFor()
  },
)

scenario('a new composer takes the focus, unless the user has moved it meanwhile', async () => {
  const [person] = await Promise.all([join('focus-user'), account('focus-friend')])
  const { page } = person
  const button = (name) => page.getByRole('button', { name })
  const composerFor = (title) => page.getByRole('textbox', { name: `Message to ${title}` })
  const isFocused = (title) => composerFor(title).and(page.locator(':focus')).waitFor()

  await button('New conversation').click()
  await person.pick('focus-friend')
  await page.getByLabel('Group name').fill('Choir')
  await button('Create group').click()
  await isFocused('Choir')
  await button('New conversation').click()
  await button('New channel').click()
  await page.getByLabel('Channel name').fill('Concerts')
  await button('Create channel').click()
  await isFocused('Concerts')
  await person.openGroup('Choir')
  await isFocused('Choir')
  await page.keyboard.press('Control+k')
  await page.getByRole('option', { name: 'Concerts' }).click()
  await isFocused('Concerts')
  await page.reload()
  await isFocused('Concerts')

  // Simulate a slow link, on which the list is there before the code that shows a conversation.
  let release
  const released = new Promise((resolve) => (release = resolve))
  await page.route('**/ConversationView-*.js', (route) => released.then(() => route.continue()))
  await page.goto(person.url)
  await person.openGroup('Choir')
  await page.locator('a[aria-current]', { hasText: 'Choir' }).waitFor()
  const search = page.getByRole('searchbox')
  await search.pressSequentially('nee')
  release()
  await composerFor('Choir').waitFor()
  await page.keyboard.type('dle')
  assert.equal(await search.inputValue(), 'needle')
})

scenario('a draft survives editing, replying and store failures', async () => {
  const [wyn, xen] = await Promise.all([join('wyn'), peer('xen')])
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
  assert.equal(
    (await xen.sees('wyn', 'half a thought')).replyTo,
    (await xen.sees('wyn', 'first')).seq,
  )
  for (const error of wyn.errors.splice(0)) assert.match(error, /^synod:.* QuotaExceededError/)
})

scenario(
  'an immediate send causes no layout shift, and a queued message can be discarded',
  async () => {
    const [yul] = await Promise.all([join('yul'), peer('zia')])
    await yul.openDirect('zia')
    await yul.send('one')
    await yul.seesState('one', 'delivered')
    const highest = yul.page.evaluate(async () => {
      let height = 0
      for (
        const end = performance.now() + 1_000;
        performance.now() < end;
        await new Promise(requestAnimationFrame)
      ) {
        for (const tools of document.querySelectorAll('article .tools'))
          height = Math.max(height, tools.offsetHeight)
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
  },
)
