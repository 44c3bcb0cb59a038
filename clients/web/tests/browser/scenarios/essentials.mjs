// What must work in every browser: signing in, messages, a reload, files and recordings.

import assert from 'node:assert/strict'
import { readdir, readFile } from 'node:fs/promises'
import { allowMicrophone } from '../support/browser.mjs'
import { waitForKeyPackages } from '../support/encryption.mjs'
import { DOT, drawPicture } from '../support/files.mjs'
import {
  account,
  join,
  passwordOf,
  peer,
  scenario,
  screenshot,
  until,
  visit,
} from '../support/harness.mjs'
import { playFrom, transferFiles } from '../support/media.mjs'

/**
 * The directory of sample recordings, which each browser's `MediaRecorder` wrote. The WebM files
 * have no duration and no index.
 */
const RECORDINGS = new URL('../recordings/', import.meta.url)

scenario(
  'a user signs in, exchanges messages, files and a voice note, and finds them after a reload',
  async () => {
    const [person, friend] = await Promise.all([
      visit('edith'),
      peer('emil'),
      account('edith', { password: passwordOf('edith') }),
    ])
    const { page } = person
    await page.getByLabel('Name').fill(person.name)
    await page.getByLabel('Password').fill(passwordOf(person.name))
    await page.getByRole('button', { name: 'Sign in' }).click()
    await page.getByText('No conversations yet').waitFor()

    const picture = new File([await drawPicture(page, 300, 120)], 'view.png', { type: 'image/png' })
    await friend.send(person.name, 'Good morning', {
      files: [{ file: picture, width: 300, height: 120 }, new File(['the plan'], 'plan.txt')],
    })
    await page.getByRole('link', { name: /Good morning/ }).click()
    await person.message('Good morning').getByRole('img', { name: 'view.png' }).waitFor()
    assert.equal(await person.download('Save plan.txt'), 'the plan')

    await transferFiles(page.getByRole('log'), 'drop', [
      { name: 'dot.png', mimeType: 'image/png', buffer: DOT },
    ])
    await page.getByRole('button', { name: 'Remove dot.png' }).waitFor()
    await person.send('Here is mine')
    const { uris } = await friend.sees(person.name, 'Here is mine')
    assert.deepEqual(
      Buffer.from(await (await friend.client.files.download(uris[0])).arrayBuffer()),
      DOT,
    )
    await person.seesState('Here is mine', 'delivered')

    await allowMicrophone(page)
    await page.getByRole('button', { name: 'Record a voice note' }).click()
    await until(
      'three seconds are recorded',
      async () => (await page.getByRole('timer').textContent()) >= '0:03',
    )
    await page.getByRole('button', { name: 'Send the voice note' }).click()
    const note = await friend.sees(person.name, (message) =>
      message.uris[0]?.includes('durationMs'),
    )
    assert.equal(note.attachments[0].type, 'audio/webm')

    await page.reload()
    await person.sees('Here is mine')
    assert.deepEqual(await person.texts(), ['Good morning', 'Here is mine'])
    await page.getByRole('button', { name: 'Play Voice note' }).click()
    await playFrom(page.locator('audio'), 0.5)
    await screenshot(page, 'essentials')
  },
)

scenario(
  'recordings of Firefox and Chromium play and seek, also when they are encrypted',
  async () => {
    const [person, friend] = await Promise.all([join('recording-reader'), peer('recording-sender')])
    await person.openDirect(friend.name)
    async function play(name, text) {
      const kind = name.includes('video') ? 'video' : 'audio'
      const file = new File([await readFile(new URL(name, RECORDINGS))], name, {
        type: `${kind}/${name.split('.')[1]}`,
      })
      await friend.send(person.name, text, { files: [file] })
      const message = person.message(text)
      const media = person.message(text).locator(kind)
      // Scroll explicitly. The log does not scroll to a new message that is taller than the space
      // below the last read message.
      await message.scrollIntoViewIfNeeded()
      if (kind === 'audio') await message.getByRole('button', { name: `Play ${name}` }).click()
      for (const seconds of [0, 2]) await playFrom(media, seconds)
      assert.ok(
        await media.evaluate(
          ({ duration, seekable }) => duration > 2.5 && seekable.end(0) === duration,
        ),
        name,
      )
      assert.equal(await message.getByRole('alert').count(), 0, name)
      await media.evaluate((element) => element.pause())
    }
    for (const name of await readdir(RECORDINGS)) await play(name, `plain ${name}`)
    await waitForKeyPackages(friend, person.name)
    await friend.client.encryption.enable({ kind: 'direct', name: person.name })
    await play('firefox-audio.webm', 'secret recording')
    await screenshot(person.page, 'recordings')
  },
)
