// New and approved devices, verified contacts, and receipts for messages that could not be decrypted.

import assert from 'node:assert/strict'
import { inspect, screenshot } from '../support/browser.mjs'
import { waitForKeyPackages } from '../support/encryption.mjs'
import {
  account,
  join,
  newDevice,
  passwordOf,
  peer,
  peerDevice,
  rustDevice,
  scenario,
} from '../support/harness.mjs'

const direct = (name) => ({ kind: 'direct', name })

scenario(
  'new devices are announced, and those of a verified contact pause sending until they are approved',
  async () => {
    const [vera, vince] = await Promise.all([
      join('vera'),
      peer('vince'),
      account('viggo', { displayName: `<i>${'W'.repeat(50)}` }),
    ])
    const { page } = vera
    const button = (name) => page.getByRole('button', { name, exact: true })
    const shownNumber = () => page.getByLabel('Safety number').textContent()
    const viggo = await rustDevice('viggo', 'vera')
    await Promise.all([waitForKeyPackages(vera, 'viggo'), waitForKeyPackages(vera, 'vince')])
    await viggo.enableEncryption()
    viggo.send('hello')
    await vera.openDirect('viggo')
    await vera.sees('hello')
    await button('Encrypted, not verified').click()
    assert.equal(await shownNumber(), await viggo.number())
    await viggo.run(`/verify ${await shownNumber()}`, 'verified')
    await inspect(page, 'verify')
    await button('The numbers match').click()
    await page.keyboard.press('Escape')
    await button('Encrypted and verified').waitFor()

    const phone = await rustDevice('viggo', 'vera')
    phone.send('from a new phone')
    await page.getByText(/A new device of .*viggo.* can read/).waitFor()
    const mark = 'on an unapproved device. It may not be from'
    await vera.message('from a new phone').getByText(mark).waitFor()
    assert.equal(await vera.message('hello').getByText(mark).count(), 0)
    await page.getByRole('link', { name: 'Unapproved device: from a new phone' }).waitFor()
    await vera.clickAction('from a new phone', 'Reply in thread')
    await page.getByText(mark).nth(1).waitFor()
    await screenshot(page, 'unapproved-thread')
    await button('Close the thread').click()
    await vera.search('phone', 'Unapproved device: from a new phone')
    await inspect(page, 'unapproved-search')
    await page.getByRole('searchbox').fill('')
    await vera.send('waits for an approval')
    await vera.seesState('waits for an approval', 'paused')
    await page.getByText('has a device that they must approve').waitFor()
    await inspect(page, 'paused')
    assert.ok(!viggo.output.some(({ received }) => received === 'waits for an approval'))
    await viggo.run(`/approve ${(await phone.run('/identity', 'identity')).code}`, 'granted')
    await phone.run('/wait-approved', 'approved')
    phone.send('approved now')
    await phone.receives('waits for an approval')
    await button('Encrypted and verified').waitFor()
    await page.getByText(mark).waitFor({ state: 'detached' })

    const group = await vince.client.groups.create('Vault', ['vera', 'viggo'])
    await vince.client.encryption.enable(group)
    await vince.send(group, 'welcome')
    await vera.openGroup('Vault')
    await vera.sees('welcome')
    await button('Encrypted, not verified').click()
    await page.getByRole('button', { name: /viggo.*Verified/ }).waitFor()
    await page.getByRole('button', { name: /vince.*Not verified/ }).click()
    assert.equal(await shownNumber(), await vince.client.encryption.safetyNumber(group, 'vera'))
    await button('The numbers match').click()
    await page.getByText('You have verified vince').waitFor()
    await inspect(page, 'verify-group')
    // If the safety number changes while it is shown, the user must not be able to confirm the new
    // number by mistake.
    const tablet = await peerDevice('vince')
    await tablet.client.identity.reset()
    await tablet.send(group, 'from a new tablet')
    await button('Show the new number').waitFor()
    await page.keyboard.press('Escape')
    await page.getByText('A new device of vince can read').waitFor()
    await vera.send('sent anyway')
    await vera.seesState('sent anyway', 'paused')
    await button('Compare again').waitFor()
    await screenshot(page, 'identity-changed')
    await button('Send anyway').click()
    await page.getByRole('dialog').getByRole('button', { name: 'Send anyway' }).click()
    await tablet.sees(group, 'sent anyway')
    await button('Encrypted, not verified').waitFor()

    const unknown = await peerDevice('vera')
    await unknown.send('viggo', 'from my other device')
    await viggo.receives('from my other device')
    await viggo.run('/queue waits in Rust', 'queued')
    await viggo.waitForOutput(({ paused }) => paused?.includes('vera'))
    await vera.openDirect('viggo')
    await page.getByText('A new device of yours can read').waitFor()
    await unknown.client.close() // Its token function would sign it in again.
    await button('Review your devices').click()
    await button('Sign out Node.js').click()
    await page.keyboard.press('Escape')
    await vera.send('signed it out')
    await vera.sees('waits in Rust')
    await page.getByText('An unapproved device of vera was in this conversation').waitFor()
    await inspect(page, 'lasting-warning')
    await button('Dismiss the warning').click()
    await button('Encrypted and verified').waitFor()
  },
)

scenario('a browser and a Rust device approve each other, before and after a reset', async () => {
  await account('wendy', { password: passwordOf('wendy') })
  const laptop = await rustDevice('wendy', 'nobody')
  await waitForKeyPackages({ name: 'wendy' }, 'wendy')
  const { page } = await newDevice({ name: 'wendy' })
  const button = (name) => page.getByRole('button', { name, exact: true })
  await button('Settings').click()
  await page.getByRole('button', { name: 'Your devices' }).click()
  await page.getByText('Not approved', { exact: true }).waitFor()
  await inspect(page, 'approval-code')
  await laptop.run(`/approve ${await page.getByLabel('Approval code').textContent()}`, 'granted')
  await page.getByText('Approved', { exact: true }).nth(1).waitFor()

  await button('Reset my identity').click()
  await button('Reset').click()
  await button('Reset').waitFor({ state: 'hidden' })
  const { identity, code } = await laptop.run('/identity', 'identity')
  assert.equal(identity, 'superseded')
  await page.getByLabel('Approval code').fill('0'.repeat(24))
  await button('Approve the device').click()
  await page.getByText('None of your devices shows this code').waitFor()
  await inspect(page, 'approve-device')
  await page.getByLabel('Approval code').fill(code)
  await button('Approve the device').click()
  await laptop.run('/wait-approved', 'approved')
  await page.getByText('Approved', { exact: true }).nth(1).waitFor()
})

scenario(
  'a message that a device could not decrypt is not read, even after a later one is',
  async () => {
    const [ursa, ulf] = await Promise.all([join('ursa'), peer('ulf')])
    await waitForKeyPackages(ursa, 'ulf')
    await ulf.client.encryption.enable(direct('ursa'))
    await ulf.send('ursa', 'keys first')
    await ursa.openDirect('ulf')
    await ursa.sees('keys first')
    await ursa.send('too early')
    await ulf.sees('ursa', 'too early')
    const phone = await rustDevice('ulf', 'ursa')
    await phone.run('here is my phone', 'sent')
    await ursa.sees('here is my phone')
    await ursa.send('in time')
    await phone.run(`/read ${(await phone.receives('in time')).seq}`, 'read')
    await ursa.seesState('in time', 'read')
    assert.equal(await ursa.message('too early').getAttribute('data-state'), 'delivered')
    await ursa.page.reload()
    await ursa.seesState('in time', 'read')
    assert.equal(await ursa.message('too early').getAttribute('data-state'), 'delivered')

    // The other direction: a new browser reads, and the Rust client is the sender.
    await ursa.page.getByRole('button', { name: 'Settings' }).click()
    await ursa.page.getByRole('button', { name: 'Sign out of this browser' }).click()
    const signOut = ursa.page.getByRole('button', { name: 'Sign out anyway' })
    await signOut.waitFor()
    await ursa.openDirect('nobody')
    const early = await phone.run('before the new browser', 'sent')
    await signOut.click()
    await ursa.signIn()
    await ursa.openDirect('ulf')
    await phone.waitForOutput(({ newDevices }) => newDevices?.some(({ user }) => user === 'ursa'))
    const late = await phone.run('after the new browser', 'sent')
    await ursa.sees('after the new browser')
    const { status } = await phone.waitForOutput((one) => one.status?.read >= late.seq)
    const isUnreadable = ({ seq }) =>
      status.unreadable.some(([first, last]) => first <= seq && seq <= last)
    assert.deepEqual([isUnreadable(early), isUnreadable(late)], [true, false])
  },
)
