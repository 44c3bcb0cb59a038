// The key backup, and edits, reactions and search in encrypted conversations, with the Rust client as the other side.

import assert from 'node:assert/strict'
import { inspect } from '../support/browser.mjs'
import { waitForKeyPackages } from '../support/encryption.mjs'
import {
  account,
  fetchAs,
  join,
  newDevice,
  passwordOf,
  peer,
  rustDevice,
  scenario,
  until,
} from '../support/harness.mjs'

/** Returns the text, the edit mark and the reactions of each message that a Rust device has. */
async function timelineOf(device) {
  const { timeline } = await device.run('/timeline', 'timeline')
  return timeline
    .filter(({ text }) => text)
    .map(({ text, edited, reactions }) => [text, edited, reactions])
}

scenario(
  'signing out warns without a backup; with one, a browser and a Rust device get the history back',
  async () => {
    const [berit] = await Promise.all([join('berit'), account('boris')])
    const { page } = berit
    const button = (name) => page.getByRole('button', { name, exact: true })
    const boris = await rustDevice('boris', 'berit')
    await waitForKeyPackages(berit, 'boris')
    await boris.enableEncryption()
    const { seq } = await boris.run('a tpyo from Rust', 'sent')
    await berit.openDirect('boris')
    await berit.sees('a tpyo from Rust')
    await berit.send('a first draft')
    const draft = await boris.receives('a first draft')
    await berit.clickAction('a first draft', 'Edit')
    await berit.send('the final walrus')
    await berit.clickAction('a tpyo from Rust', 'React with 👍')
    await boris.run(`/edit ${seq} no typo from Rust`, 'edited')
    await boris.run(`/react ${draft.seq} 🙏`, 'reacted')
    const seesHistory = async () => {
      await berit
        .message('no typo from Rust')
        .filter({ hasText: 'edited' })
        .getByRole('button', { name: '👍 by berit' })
        .waitFor()
      await berit
        .message('the final walrus')
        .filter({ hasText: 'edited' })
        .getByRole('button', { name: '🙏 by boris' })
        .waitFor()
      assert.equal(await page.getByRole('article').count(), 2)
    }
    await seesHistory()
    const history = [
      ['no typo from Rust', true, { berit: '👍' }],
      ['the final walrus', true, { boris: '🙏' }],
    ]
    await boris.waitForOutput(({ change, by }) => change === 'reacted' && by === 'berit')
    assert.deepEqual(await timelineOf(boris), history)

    await page.getByText('Your encrypted messages have no backup').waitFor()
    await inspect(page, 'backup-prompt')
    await button('Not now').click()
    await button('Settings').click()
    await button('Sign out of this browser').click()
    await page.getByText('You may lose encrypted messages for good. You have no backup').waitFor()
    await inspect(page, 'sign-out-warning')
    await button('Set up a backup').click()
    await button('Create a recovery key').click()
    const key = await page.getByRole('group', { name: 'Recovery key' }).textContent()
    assert.match(await berit.download('Download'), new RegExp(`^${key}$`, 'm'))
    await inspect(page, 'recovery-key')
    await page.keyboard.press('Escape')
    await page.getByText('the backup is useless without it').waitFor()
    await page.getByRole('dialog').getByRole('button', { name: 'Show the backup' }).click()
    await page.getByLabel('I have saved my recovery key').check()
    await button('Done').click()
    await page.getByText('The backup is up to date').waitFor()
    await page.keyboard.press('Escape')
    await page.getByText('Your encrypted messages are in your backup').waitFor()
    await button('Sign out').click()

    // Signing out erased everything, so this is a new device.
    await berit.signIn()
    const unlock = berit
      .message('Encrypted before this browser had the keys')
      .getByRole('button', { name: 'Enter the recovery key' })
    await until(
      'several unreadable messages share one prompt',
      async () =>
        (await berit.message('Encrypted before this browser had the keys').count()) > 1 &&
        (await unlock.count()) === 1,
    )
    await inspect(page, 'backup-locked')
    await unlock.click()
    const enter = async (text, outcome) => {
      await page.getByLabel('Recovery key').fill(text)
      await button('Restore my messages').click()
      await page.getByText(outcome).waitFor()
    }
    await enter('<img src=x>', 'A recovery key has 32 letters and digits')
    await enter('000G-40R4-0M30-E209-185G-R38E-1W81-24GK', 'This is not the recovery key')
    await inspect(page, 'backup-unlock')
    await enter(key.toLowerCase().replaceAll('-', ' '), 'were restored')
    await page.getByText('The backup is up to date').waitFor()
    const summary = await page.getByText('were restored').textContent()
    await inspect(page, 'backup-active')
    await page.keyboard.press('Escape')
    await seesHistory()
    await berit.search('walrus', 'the final walrus')
    // Add a plaintext conversation, because the client only asks the server if there is a
    // conversation that the server can search.
    await (await account('bernd')).send({ receiverId: 'berit', messageText: 'not encrypted' })
    await page.getByRole('searchbox').fill('')
    await page.getByRole('link', { name: 'bernd' }).waitFor()
    await page.route(/search/, (route) => route.abort())
    await berit.search('typo', 'no typo from Rust')
    await page.getByText('The server could not be searched').waitFor()
    await inspect(page, 'search-device-only')

    const laptop = await rustDevice('berit', 'boris')
    const report = await laptop.run(`/restore ${key}`, 'restored')
    assert.deepEqual(await timelineOf(laptop), history)
    assert.deepEqual([parseInt(summary), report], [6, { restored: 6, damaged: 0 }])
  },
)

scenario(
  'a browser restores the messages and verifications of a Rust device, and deletes the backup',
  async () => {
    const [bram] = await Promise.all([
      peer('bram'),
      account('britt', { password: passwordOf('britt') }),
    ])
    const laptop = await rustDevice('britt', 'bram')
    await waitForKeyPackages(bram, 'britt')
    await laptop.enableEncryption()
    const { seq } = await laptop.run('written in Rust', 'sent')
    await bram.client.messages.react(await bram.sees('britt', 'written in Rust'), '😮')
    await laptop.run(`/edit ${seq} edited in Rust`, 'edited')
    await laptop.waitForOutput(({ change }) => change === 'reacted')
    await laptop.run(
      `/verify ${await bram.client.encryption.safetyNumber({ kind: 'direct', name: 'britt' })}`,
      'verified',
    )
    const { recoveryKey } = await laptop.run('/backup', 'recoveryKey')

    const britt = await newDevice({ name: 'britt' })
    const { page } = britt
    const button = (name) => page.getByRole('button', { name, exact: true })
    const unlock = async (key) => {
      await page.getByLabel('Recovery key').fill(key)
      await button('Restore my messages').click()
      await page.getByText('The backup is up to date').waitFor()
    }
    await button('Enter the recovery key').click()
    await unlock(recoveryKey)
    await page.keyboard.press('Escape')
    await britt.openDirect('bram')
    await britt.message('edited in Rust').getByRole('button', { name: '😮 by bram' }).waitFor()
    await britt.send('joins the encryption')
    await button('Encrypted and verified').waitFor()

    await laptop.receives('joins the encryption')
    const replaced = await laptop.run('/backup', 'recoveryKey')
    await button('Settings').click()
    await page.getByRole('button', { name: 'Encrypted backup' }).click()
    await page.getByRole('dialog').getByText('Another device replaced your backup').waitFor()
    await unlock(replaced.recoveryKey)
    await button('Replace the key').click()
    await button('Replace').click()
    await page.getByLabel('I have saved my recovery key').check()
    await button('Done').click()
    await button('Delete the backup').click()
    await button('Delete').click()
    await button('Create a recovery key').waitFor()
    assert.equal((await fetchAs('britt', '/v1/users/me/key-backup')).status, 404)
  },
)
