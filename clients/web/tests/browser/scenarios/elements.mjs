// The custom elements in an application on another origin. Run `npm run build:elements` first.

import assert from 'node:assert/strict'
import { visitApplication } from '../support/application.mjs'
import { waitForKeyPackages } from '../support/encryption.mjs'
import { DOT } from '../support/files.mjs'
import {
  account,
  axe,
  cluster,
  peer,
  proxy,
  scenario,
  screenshot,
  until,
} from '../support/harness.mjs'
import { transferFiles } from '../support/media.mjs'

const PICTURE = { name: 'dot.png', mimeType: 'image/png', buffer: DOT }
const styleOf = (locator, name) =>
  locator.evaluate((element, name) => getComputedStyle(element)[name], name)
const set = (locator, properties) =>
  locator.evaluate((element, properties) => void Object.assign(element, properties), properties)
const composerOf = (scope) => scope.getByRole('textbox', { name: /^Message to/ })
const sessionsOf = async (user) => (await user.request('get', '/v1/sessions')).sessions
const reported = (page, code) =>
  until(`${code} is reported`, async () =>
    (await page.evaluate(() => window.shop.errors)).find((error) => error.code === code),
  )

scenario(
  'the chat works in plain HTML, and neither it nor the page disturbs the other',
  async () => {
    const [friend] = await Promise.all([
      peer('el-7f3a'),
      account('el-91c2', { displayName: 'Ben' }),
    ])
    await friend.client.profiles.setDisplayName('Ann Lee')
    await friend.client.profiles.setAvatar(new Blob([DOT], { type: 'image/png' }))
    const group = await friend.client.groups.create('Lunch', ['el-91c2'])
    await friend.client.messages.react(await friend.send(group, 'Pizza?'), '🍕🎉')
    await friend.send('el-91c2', 'The menu', { files: [new File(['soup'], 'menu.txt')] })
    const { person, page, embed } = await visitApplication('el-91c2')
    await page.getByLabel('Find a product').click()
    const chat = await embed('synod-chat', { group: group.name, style: '--synod-surface: ivory' })
    await person.message('Pizza?').locator('.avatar img').waitFor()
    assert.equal(await page.locator('body > header input:focus').count(), 1)

    const bubble = chat.locator('.bubble')
    const expected = {
      fontSize: '16px',
      fontStyle: 'normal',
      paddingTop: '4.8px',
      backgroundColor: 'rgb(255, 255, 240)',
    }
    for (const [name, value] of Object.entries(expected))
      assert.equal(await styleOf(bubble, name), value)
    assert.equal(await styleOf(page.locator('body'), 'margin'), '8px')

    assert.doesNotMatch(await chat.locator('.page').innerText(), /el-7f3a|el-91c2/)
    await bubble.getByRole('button', { name: 'Ann Lee' }).click()
    await bubble.getByText('el-7f3a').waitFor()
    await chat.locator('.reactions button').nth(1).getByText('🎉 1', { exact: true }).waitFor()
    await axe(page)

    await page.evaluate(() =>
      addEventListener('keydown', (event) => event.key === '/' && event.preventDefault()),
    )
    await composerOf(chat).pressSequentially('y/n @An')
    await chat.getByRole('option', { name: 'Ann Lee' }).click()
    assert.equal(await composerOf(chat).inputValue(), 'y/n @Ann Lee ')
    await page.keyboard.press('Enter')
    assert.deepEqual((await friend.sees(group, 'y/n @el-7f3a')).mentions, ['el-7f3a'])
    await person.clickAction('Pizza?', 'Reply in thread')
    await chat.locator('.thread :focus').waitFor()
    await screenshot(page, 'elements')
    await page.keyboard.press('Escape')
    await chat.locator('article:focus').waitFor()

    await chat.getByRole('button', { name: 'Settings' }).click()
    assert.doesNotMatch(
      await chat.locator('dialog').innerText(),
      /password|sign out|notifications/i,
    )
    await page.keyboard.press('Escape')

    await set(chat, { style: 'width: 360px' })
    await chat.locator('nav').waitFor({ state: 'hidden' })
    await chat.locator('.back').click()
    await chat.getByRole('button', { name: /The menu/ }).click()
    assert.equal(await person.download('Save menu.txt'), 'soup')

    await waitForKeyPackages(friend, person.name)
    await person.enableEncryption()
    await transferFiles(page.getByLabel('Find a product'), 'drop', [PICTURE])
    await transferFiles(chat.getByRole('log'), 'drop', [PICTURE])
    await chat.getByRole('button', { name: 'Remove dot.png' }).waitFor()
    await person.send('A secret')
    const { encryption, uris } = await friend.sees(person.name, 'A secret')
    assert.deepEqual([encryption, uris.length], ['opened', 1])
    await chat.getByRole('img', { name: 'dot.png' }).waitFor()
    assert.deepEqual(
      await page.evaluate(() => [location.hash, document.title, document.documentElement.lang]),
      ['#cart', 'Shop', 'fr'],
    )
  },
)

scenario(
  "several conversations share a session, with the application's texts and messages",
  async () => {
    const [buyer, seller, courier] = await Promise.all([
      account('el-buyer'),
      account('el-seller'),
      account('el-courier'),
    ])
    const receiverId = 'el-buyer'
    const link = 'https://files.example/T1/Price%20list.pdf'
    await courier.send({ receiverId, messageText: 'On my way' })
    await seller.send({ receiverId, messageText: 'Ordered', custom: { order: 7 } })
    await seller.send({ receiverId, messageText: 'Paid', custom: { order: 8 }, system: true })
    await seller.send({
      receiverId,
      messageText: 'Prices',
      custom: { other: 1 },
      attachmentURI: [link],
    })
    const { page, embed } = await visitApplication(receiverId)
    const below = await embed('synod-conversation', {
      direct: 'el-courier',
      style: 'position: absolute; top: 2000px; height: 400px',
    })
    await below.getByRole('article').waitFor()
    const shown = await embed('synod-conversation', { direct: 'el-seller' })
    await shown.getByRole('link', { name: 'Price list.pdf files.example' }).waitFor()
    assert.equal(await page.locator('nav, .back').count(), 0)

    await shown.evaluate((element) => {
      element.renderCustom = ({ custom }) =>
        custom.order &&
        Object.assign(document.createElement('b'), {
          className: 'order',
          textContent: `Order ${custom.order}`,
        })
    })
    await shown.getByText('Order 8').waitFor()
    assert.equal(await styleOf(shown.getByText('Order 7'), 'color'), 'rgb(90, 0, 90)')
    assert.deepEqual(await shown.locator('article .text').allTextContents(), ['Prices'])

    await page.evaluate(async () => {
      const { setTexts } = await import(`${location.origin}/index.js`)
      setTexts({ 'composer.placeholder': 'Écrire' }, 'fr')
    })
    await shown.getByPlaceholder('Écrire').waitFor()
    assert.equal(await page.locator('.order').count(), 2)
    await screenshot(page, 'elements-custom')

    await until('one session remains', async () => (await sessionsOf(buyer)).length === 1)
    const unread = async () => (await buyer.request('get', '/v1/unread')).messages
    await until('only what is on the screen is read', async () => (await unread()) === 1)
    assert.equal(await page.evaluate(() => scrollY), 0)
    await below.scrollIntoViewIfNeeded()
    await until('all is read', async () => (await unread()) === 0)

    // Remove the first element, which owned the shared connection.
    await below.evaluate((element) => element.remove())
    await seller.send({ receiverId, messageText: 'Sent', custom: { order: 9 } })
    await page.getByText('Order 9').waitFor()

    await set(page.locator('synod-conversation'), { group: 'el-later' })
    await page.getByText('This group does not exist').waitFor()
    await seller.request('post', '/v1/groups', {
      body: { groupId: 'el-later', name: 'Later', members: [receiverId] },
    })
    await composerOf(page).waitFor()
  },
)

scenario(
  'an element explains failures, renews its token and follows a change of user',
  async () => {
    const [first] = await Promise.all([
      account('el-first'),
      account('el-second'),
      account('el-third'),
    ])
    const { page, embed } = await visitApplication('el-first')
    const chat = await embed('synod-chat', { token: 'a.b.c' })
    await chat.getByText('"token" must be a function').waitFor()

    await chat.evaluate((element) => {
      const { shop } = window
      element.token = () =>
        shop.user ? shop.tokenOf(shop.user)() : Promise.reject(new Error('down'))
    })
    await reported(page, 'token_unavailable')
    await screenshot(page, 'elements-error')
    proxy.cut()
    await page.evaluate(() => (window.shop.user = 'el-first'))
    assert.match((await reported(page, 'unavailable')).message, /cannot be reached from http/)
    proxy.restore()
    await chat.getByText('Hello, el-first').waitFor()

    const endSessions = async () => {
      for (const { deviceId } of await sessionsOf(first))
        await first.request('delete', `/v1/sessions/${deviceId}`)
    }
    await endSessions()
    await until('a new session is made', async () => (await sessionsOf(first)).length === 1)
    await first.send({ receiverId: 'el-third', messageText: 'Still here' })
    await chat.getByText('Still here').waitFor()

    await page.evaluate(() => (window.shop.user = 'el-second'))
    await endSessions()
    await chat.getByText('Hello, el-second').waitFor()
    assert.equal(await chat.getByText('Still here').count(), 0)
    await chat.evaluate((element) => void (element.token = window.shop.tokenOf('el-first')))
    await chat.getByText('Hello, el-first').waitFor()
    await chat.evaluate((element) => element.signOut())
    await chat.getByText('You are not signed in').waitFor()
    // Besides the session that `signOut` ends, the element has ended a spare one in the background.
    await until('no session remains', async () => (await sessionsOf(first)).length === 0)
  },
)

scenario('a draft shows names, a found file its name, and a closed chat can sign out', async () => {
  const [friend, user] = await Promise.all([peer('el-5d10'), account('el-drafter')])
  await friend.client.profiles.setDisplayName('Cy')
  const group = await friend.client.groups.create('Plans', ['el-drafter'])
  await friend.send(group, '', { files: [new File(['1'], 'budget.txt')] })
  const { person, embed } = await visitApplication('el-drafter')
  const chat = await embed('synod-chat', { group: group.name })
  await person.sees('budget.txt')
  await composerOf(chat).pressSequentially('@C')
  await chat.getByRole('option', { name: 'Cy' }).click()
  await set(chat, { group: '' })
  await chat.locator('.draft').getByText('@Cy').click()
  await until('the draft is back', async () => (await composerOf(chat).inputValue()) === '@Cy ')

  await chat.getByLabel('Search names and messages').fill('budget')
  await chat.getByLabel('Found messages').getByText('budget.txt').waitFor()

  await set(chat, { token: null })
  await chat.evaluate((element) => element.signOut())
  assert.deepEqual(await sessionsOf(user), [])
  const withoutUser = () => document.createElement('synod-chat').signOut()
  await assert.rejects(chat.evaluate(withoutUser), 'it does not pretend to have erased anything')
})

scenario(
  'the application sets titles and the language, hides notices and hears of messages',
  async () => {
    const [, seller] = await Promise.all(
      ['sh-buyer', 'sh-seller', 'sh-tom'].map((id) => account(id)),
    )
    const members = ['sh-buyer', 'sh-seller', 'sh-tom']
    await cluster.backend.createGroup({ groupId: 'sh-order', members, custom: { number: 7 } })
    await seller.send({ groupId: 'sh-order', messageText: 'Shipped' })
    const { person, page, embed } = await visitApplication('sh-buyer')
    const chat = await embed('synod-chat', { group: 'sh-order' })
    await chat.getByRole('heading', { name: 'sh-seller, sh-tom' }).waitFor()
    await person.sees('Shipped')
    await chat.evaluate((element) => {
      element.conversationTitle = ({ custom, otherMembers }) =>
        `Order ${custom.number}, ${otherMembers.length} more`
      element.addEventListener('synod-message', ({ detail }) => (window.shop.message = detail))
    })
    await cluster.backend.removeMember('sh-order', 'sh-tom')
    await chat.getByRole('heading', { name: 'Order 7, 1 more' }).waitFor()
    const notice = chat.getByText('An administrator removed sh-tom')
    await notice.waitFor()
    await set(chat, { hide: 'member-notices attach' })
    await notice.waitFor({ state: 'detached' })
    assert.equal(await chat.getByRole('button', { name: /Add files|voice|encrypt/i }).count(), 0)

    const { canonicalId } = await seller.send({ groupId: 'sh-order', messageText: 'Delivered' })
    const message = await until('the event', () => page.evaluate(() => window.shop.message))
    assert.deepEqual([message.id, message.group, message.own], [canonicalId, 'sh-order', false])
    await page.evaluate(async () =>
      (await import(`${location.origin}/index.js`)).setTexts({}, 'de'),
    )
    await chat.getByRole('heading', { name: /^(Heute|Gestern)$/ }).waitFor()
  },
)

scenario(
  'an element needs no Trusted Types policy, and reports a token that was lost',
  async () => {
    const [friend] = await Promise.all([peer('tt-friend'), account('tt-user')])
    const directives = `script-src 'self' 'wasm-unsafe-eval'; require-trusted-types-for 'script'; trusted-types synod`
    const { person, page, embed } = await visitApplication('tt-user', { directives })
    const chat = await embed('synod-conversation', { direct: 'tt-friend', token: undefined })
    assert.match((await reported(page, 'invalid_request')).message, /"token" has not been set/)
    await chat.evaluate((element) => void (element.token = window.shop.tokenOf('tt-user')))
    await friend.send('tt-user', '```js\nconst a = 1\n```\n| a | b |\n|-|-|\n| c | d |')
    await chat.locator('[data-scope=keyword]').waitFor()
    await axe(page)
    await waitForKeyPackages(friend, person.name)
    assert.equal(page.workers().length, 1, 'encryption runs in its worker')
  },
)

scenario('an invitation link leads through the application', async () => {
  const [owner] = await Promise.all([peer('el-owner'), account('el-guest')])
  const group = await owner.client.groups.create('Club', [])
  const { page, embed } = await visitApplication(owner.name)
  const chat = await embed('synod-chat', { group: group.name, invitationUrl: '/join' })
  await chat.getByRole('button', { name: 'Conversation details' }).click()
  await chat.getByRole('button', { name: 'Invitation links' }).click()
  await chat.getByRole('button', { name: 'Create link' }).click()
  const link = await chat.locator('input[readonly]').inputValue()
  await chat.evaluate((element, invitation) => {
    Object.assign(element, {
      token: window.shop.tokenOf('el-guest'),
      userId: 'el-guest',
      group: undefined,
      invitation,
    })
  }, link.split('/join#invite=')[1])
  await chat.getByRole('button', { name: 'Join' }).click()
  await composerOf(page).waitFor()
  assert.equal(await chat.getAttribute('invitation'), null)
})

scenario('React in StrictMode mounts, removes and changes the user of an element', async () => {
  const [user, friend] = await Promise.all([
    account('el-react'),
    account('el-pal'),
    account('el-next'),
  ])
  await friend.send({ receiverId: 'el-react', messageText: 'Only for you' })
  const { person, page, requested } = await visitApplication('el-react')
  await page.addScriptTag({ type: 'module', url: '/react.js' })
  const render = (props) => page.evaluate((props) => window.shop.render(props), props)
  await render({ userId: 'el-react' })
  await page.getByRole('button', { name: /Only for you/ }).click()
  await person.sendAndWait('Thanks')
  await page.getByText('online, 1 listed, 2 with el-pal').waitFor()
  await until('the bundle has loaded the encryption module', () =>
    requested.some((path) => /^\/assets\/e2ee-.*\.js$/.test(path)),
  )

  await composerOf(page).fill('A draft')
  await render({ userId: 'el-react', showsChat: false })
  await page.locator('synod-chat').waitFor({ state: 'detached' })
  await render({ userId: 'el-react' })
  await person.sees('Thanks')
  assert.equal(await composerOf(page).inputValue(), 'A draft')
  assert.equal((await sessionsOf(user)).length, 1)

  await render({ userId: 'el-next' })
  await page.getByRole('heading', { name: 'el-next' }).waitFor()
  assert.equal(await page.getByText('Only for you').count(), 0)
  assert.equal(await composerOf(page).inputValue(), '')
  await until('the previous user has no client', async () => {
    const locks = await page.evaluate(async () => JSON.stringify(await navigator.locks.query()))
    return !locks.includes('el-react')
  })
  assert.deepEqual(await page.evaluate(() => window.shop.errors), [])
})
