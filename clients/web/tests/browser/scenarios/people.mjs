// Names and avatars, finding people, formatting, mentions and forwarding.

import assert from 'node:assert/strict'
import { DOT } from '../support/files.mjs'
import {
  account,
  axe,
  cluster,
  fetchAs,
  join,
  onCleanup,
  peer,
  scenario,
  screenshot,
  until,
} from '../support/harness.mjs'

const HOSTILE_NAME = `<img src=x onerror=alert(1)> ${'W'.repeat(200)}`

/** Checks a screen in both themes, and that nothing makes it scroll sideways. */
async function inspect(page, name) {
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme })
    await axe(page, `${name}, ${colorScheme}`)
  }
  const tooWide = await page
    .locator('html, dialog, [role=log]')
    .evaluateAll((all) => all.filter((one) => one.scrollWidth > one.clientWidth).length)
  assert.equal(tooWide, 0, `${name} overflows`)
  await screenshot(page, name)
}

/** Draws a noisy PNG in the page, red on the left and blue on the right. */
async function drawPicture(page, width, height) {
  const url = await page.evaluate(
    ([width, height]) => {
      const canvas = Object.assign(document.createElement('canvas'), { width, height })
      const image = new ImageData(width, height)
      for (let at = 0; at < width * height; at += 1) {
        const isLeft = at % width < width / 2
        image.data.set([isLeft ? 220 : 0, Math.random() * 120, isLeft ? 0 : 220, 255], at * 4)
      }
      canvas.getContext('2d').putImageData(image, 0, 0)
      return canvas.toDataURL()
    },
    [width, height],
  )
  return Buffer.from(url.split(',')[1], 'base64')
}

scenario('a user sets a name and a picture, and finds people as the policy allows', async () => {
  const [philippa] = await Promise.all([
    join('philippa'),
    account('pablo', { displayName: 'Pablo Núñez' }),
    account('pretender', { displayName: HOSTILE_NAME }),
  ])
  const { page } = philippa
  const picture = await drawPicture(page, 900, 300)
  await fetchAs('pablo', '/v1/users/me/avatar', { method: 'PUT', body: DOT })
  await fetchAs('pretender', '/v1/users/me/avatar', {
    method: 'PUT',
    body: await drawPicture(page, 4_000, 1),
  })
  await page.getByRole('button', { name: 'Settings' }).click()
  await page.getByLabel('Display name').fill('  Philippa Park ')
  await page.keyboard.press('Enter')
  await page.getByText('Saved.').waitFor()
  const chooser = page.getByRole('group', { name: 'Profile' }).locator('input[type=file]')
  await chooser.setInputFiles({
    name: 'a.png',
    mimeType: 'image/png',
    buffer: Buffer.from('<script>alert(1)</script>'),
  })
  await page.getByText('This file cannot be used as a picture.').waitFor()
  await chooser.setInputFiles({ name: 'wide.png', mimeType: 'image/png', buffer: picture })
  const preview = page.getByLabel('Visible part of the picture')
  await preview.waitFor()
  await inspect(page, 'avatar-crop')
  await preview.dragTo(preview, {
    sourcePosition: { x: 200, y: 112 },
    targetPosition: { x: 30, y: 112 },
  })
  await page.getByRole('button', { name: 'Use this picture' }).click()
  const shown = await page.locator('dialog .avatar img').evaluate(async (image) => {
    await image.decode()
    const context = new OffscreenCanvas(1, 1).getContext('2d')
    context.drawImage(image, 0, 0)
    const [red, , blue] = context.getImageData(0, 0, 1, 1).data
    return [image.naturalWidth, image.naturalHeight, blue > red]
  })
  assert.deepEqual(
    shown,
    [256, 256, true],
    'the avatar is the blue part, to which the picture was dragged',
  )
  await inspect(page, 'profile')
  await page.getByRole('button', { name: 'Remove the picture' }).click()
  await page.getByRole('button', { name: 'Remove', exact: true }).click()
  await page.locator('nav .avatar img').waitFor({ state: 'detached' })
  await page.getByRole('button', { name: 'Close' }).click()

  await page.getByRole('button', { name: 'New conversation' }).click()
  const field = page.getByLabel('Participants')
  await field.fill('pab')
  await page
    .getByText(
      'Nobody was found. On this service, new people are found only by their exact user name.',
    )
    .waitFor()
  await philippa.pick('pretender')
  await cluster.synod('settings', 'set', 'user_search=true')
  onCleanup(() => cluster.synod('settings', 'set', 'user_search=false'))
  await until(
    'the policy applies',
    async () => (await (await fetchAs('philippa', '/v1/users?query=nun')).json()).searchEnabled,
  )
  await field.fill('nun')
  const option = page.getByRole('option', { name: 'Pablo Núñez @pablo' })
  await option.locator('img').waitFor()
  await inspect(page, 'people-picker')
  await option.click()
  await page.getByRole('button', { name: /^Remove .*@pretender/ }).click()
  await page.getByRole('button', { name: 'Start conversation' }).click()
  await page.getByRole('heading', { name: 'Pablo Núñez @pablo' }).waitFor()
  await philippa.sendAndWait('hello')
  await cluster.backend
    .asUser('pretender')
    .send({ receiverId: 'philippa', messageText: 'trust me' })
  const pretender = page.getByRole('link', { name: '@pretender' })
  await pretender.waitFor()

  // A page that cannot fetch profiles shows the stored ones.
  await page.route('**/v1/users/**', (route) => route.abort())
  await page.reload()
  await page.getByRole('link', { name: 'Pablo Núñez @pablo' }).locator('img').waitFor()
  await page.getByRole('heading', { name: 'Philippa Park' }).waitFor()
  await pretender.waitFor()
  assert.equal(
    await pretender.locator('img').count(),
    0,
    'an avatar with too many pixels is not shown',
  )
})

scenario(
  'formatting is rendered safely, and members are mentioned by keyboard and touch',
  async () => {
    const [fern, fritz, faker] = await Promise.all([
      join('fern', { hasTouch: true }),
      peer('fritz'),
      account('faker', { displayName: HOSTILE_NAME }),
    ])
    const { page } = fern
    await fritz.client.profiles.setDisplayName('Fritz Ångström')
    const group = await fritz.client.groups.create('Editors', ['fern', 'faker'])
    const typed = '¯\\_(ツ)_/¯ snake_case 2*3*4 <b>x</b>\n\n    indented [a](javascript:alert(1))'
    await fritz.send(group, typed)
    await fritz.send(
      group,
      '**Plan** for @fern, _today_, ~~not~~ `later`:\n1. write\n2. review\n  - twice\n> a quote\n```js\nlet a = 1\n```',
      { mentions: ['fern'] },
    )
    await faker.send({
      groupId: group.name,
      messageText:
        '[https://bank.example](https://evil.example/a) ![x](https://evil.example/b.png) **שלום**',
    })
    await fern.openGroup('Editors')
    await fern.sees('bank.example')
    await fern.message('snake_case').getByText('Fritz Ångström').waitFor()
    assert.equal((await fern.texts())[0], typed)
    const elements = await fern
      .message('Plan')
      .locator('.text :is(strong, .me, em, s, p > code, ul li, blockquote, pre)')
      .allTextContents()
    assert.deepEqual(elements, [
      'Plan',
      '@fern',
      'today',
      'not',
      'later',
      'twice',
      'a quote',
      'let a = 1',
    ])
    assert.deepEqual(await page.locator('.text :is(a, img, b)').allTextContents(), [
      'https://bank.example(evil.example)',
      'x(evil.example)',
    ])
    await page
      .getByRole('link', { name: 'Editors' })
      .getByText(/\) שלום$/)
      .waitFor({ state: 'attached' })

    const box = page.getByRole('textbox', { name: /^Message to/ })
    await box.pressSequentially('hi @')
    await page.getByRole('option', { name: '@faker' }).waitFor()
    await inspect(page, 'formatting-and-mentions')
    await box.pressSequentially('ang')
    await box.press('Enter')
    await box.pressSequentially('and @')
    await page.getByRole('option', { name: '@faker' }).tap()
    assert.equal(await box.inputValue(), 'hi @fritz and @faker ')
    await box.pressSequentially('@f')
    await box.press('Escape')
    await box.press('Control+Enter')
    assert.deepEqual((await fritz.sees(group, 'hi @fritz and @faker @f')).mentions, [
      'faker',
      'fritz',
    ])
    await page.locator('.mention:not(.me)', { hasText: '@Fritz Ångström' }).waitFor()

    await fritz.client.profiles.setDisplayName('Fritz Berg')
    await fritz.client.groups.setRole(group.name, 'fern', 'admin')
    await fritz.send(group, 'renamed')
    await fern.message('renamed').getByText('Fritz Berg').waitFor()
    await page.getByText(/^.Fritz Berg. \(@fritz\) made you an admin$/).waitFor()
  },
)

scenario(
  'a message with a file is forwarded between plaintext and encrypted conversations',
  async () => {
    const [fiona, open, other, secret] = await Promise.all([
      join('fiona'),
      peer('openly'),
      peer('otherwise'),
      peer('secretly'),
    ])
    const { page } = fiona
    const forward = async (text, to, beforeSending) => {
      await fiona.clickAction(text, 'Forward')
      await page.getByRole('radio', { name: to }).check()
      await beforeSending?.()
      await page.getByRole('dialog').getByRole('button', { name: 'Forward', exact: true }).click()
      await page.getByRole('heading', { name: to }).waitFor()
      await fiona.message(text).getByText('Forwarded').waitFor()
    }
    const received = async (who, text, contents) => {
      const message = await who.sees('fiona', text)
      assert.deepEqual(
        [message.custom, message.attachments[0].name],
        [{ 'synod.forwarded': true }, `${text}.txt`],
      )
      assert.equal(await (await who.client.files.download(message.uris[0])).text(), contents)
      return message
    }
    const sendFile = (who, text, contents) =>
      who.send('fiona', text, {
        files: [new File([contents], `${text}.txt`, { type: 'text/plain' })],
      })
    await other.send('fiona', 'hello')
    const menu = await sendFile(open, 'menu', 'soup')
    await until('encryption is possible', () =>
      secret.client.encryption.enable({ kind: 'direct', name: 'fiona' }).then(
        () => true,
        () => false,
      ),
    )
    const plan = await sendFile(secret, 'plan', 'at dawn')

    await fiona.openDirect('otherwise')
    await page.getByRole('textbox', { name: 'Message to otherwise' }).fill('a draft')
    await fiona.openDirect('openly')
    await forward('menu', 'otherwise')
    assert.deepEqual(
      (await received(other, 'menu', 'soup')).uris,
      menu.uris,
      'a plaintext file is not uploaded again',
    )
    assert.equal(
      await page.getByRole('textbox', { name: 'Message to otherwise' }).inputValue(),
      'a draft',
    )

    await forward('menu', 'secretly')
    const sealed = await received(secret, 'menu', 'soup')
    assert.equal(sealed.encryption, 'opened')
    assert.doesNotMatch(await (await fetchAs('secretly', sealed.uris[0])).text(), /soup/)

    await forward('plan', 'openly', async () => {
      await page.getByText('That conversation is not encrypted').waitFor()
      await inspect(page, 'forward')
    })
    const copy = await received(open, 'plan', 'at dawn')
    assert.doesNotMatch(JSON.stringify(copy), new RegExp(`key=|${plan.attachments[0].asset}`))
    await screenshot(page, 'forwarded')
  },
)
