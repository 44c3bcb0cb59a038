// Pictures and files.

import assert from 'node:assert/strict'
import { DOT } from '../support/files.mjs'
import { account, fetchAs, join, scenario, sendBulk, until } from '../support/harness.mjs'

scenario('a JPEG sent with a bare URI and the wrong type is shown as a picture', async () => {
  const [reader] = await Promise.all([join('jpeg-reader'), account('jpeg-sender')])
  const jpeg = await reader.page.screenshot({
    type: 'jpeg',
    clip: { x: 0, y: 0, width: 8, height: 8 },
  })
  const form = new FormData()
  form.set('file', new Blob([jpeg], { type: 'image/png' }), 'März.png')
  const { uri } = await (
    await fetchAs('jpeg-sender', '/asset', { method: 'POST', body: form })
  ).json()
  await sendBulk('jpeg-sender', 'jpeg-reader', [{ attachment: true, attachmentURI: uri }])
  await reader.openDirect('jpeg-sender')
  const picture = reader.page.getByRole('img', { name: 'März.png' })
  await until('the picture is shown', () => picture.evaluate((image) => image.naturalWidth > 0))
})

scenario('only recipients can fetch a picture', async () => {
  const [gil, hana] = await Promise.all([join('gil'), join('hana'), account('ivo')])
  await gil.openDirect('hana')
  await gil.page
    .locator('input[type=file]')
    .setInputFiles({ name: 'dot.png', mimeType: 'image/png', buffer: DOT })
  await gil.send('look')
  await gil.seesState('look', 'delivered')
  await hana.openDirect('gil')
  const picture = hana.page.getByRole('img', { name: 'dot.png' })
  await picture.waitFor()
  await until('the picture is shown', () =>
    picture.evaluate((image) => image.complete && image.naturalWidth === 1),
  )
  const uri = await hana.page.evaluate(
    () =>
      new Promise((resolve) => {
        indexedDB.open('synod').onsuccess = (event) => {
          event.target.result.transaction('files').objectStore('files').getAllKeys().onsuccess = (
            found,
          ) => resolve(found.target.result[0])
        }
      }),
  )
  assert.equal((await fetchAs('ivo', uri)).status, 403)
  assert.equal((await fetchAs('hana', uri)).status, 200)
})
