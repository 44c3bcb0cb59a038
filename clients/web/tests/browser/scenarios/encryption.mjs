// Browsers and Rust devices in encrypted conversations.

import assert from 'node:assert/strict'
import { screenshot } from '../support/browser.mjs'
import { corruptNextHandshake } from '../support/handshake.mjs'
import { keyPackageCount, stored, waitForKeyPackages } from '../support/encryption.mjs'
import {
  account,
  join,
  newDevice,
  proxy,
  rustDevice,
  scenario,
  until,
} from '../support/harness.mjs'

scenario(
  'two browsers encrypt and compare safety numbers; a new device reads later messages',
  async () => {
    const [nia, oda] = await Promise.all([join('nia'), join('oda')])
    await nia.openDirect('oda')
    await nia.send('can be read by the servers')
    await oda.openDirect('nia')
    await oda.sees('can be read by the servers')
    await waitForKeyPackages(nia, 'oda')
    await nia.enableEncryption()
    await nia.send('for Oda alone')
    await oda.sees('for Oda alone')
    await oda.send('for Nia alone')
    await nia.sees('for Nia alone')
    assert.equal(await nia.safetyNumber(), await oda.safetyNumber())
    const tablet = await newDevice(nia)
    await tablet.openDirect('oda')
    await tablet.page.getByText('Encrypted before this browser had the keys').first().waitFor()
    await tablet.send('from my tablet')
    for (const one of [nia, oda]) await one.sees('from my tablet')
    await oda.send('to both of you')
    for (const one of [nia, tablet]) await one.sees('to both of you')
    const history = await stored(oda, 'nia')
    assert.match(history, /can be read by the servers/)
    assert.doesNotMatch(history, / alone|my tablet|both of you/)
  },
)

scenario('a Rust device enables encryption, and a browser reads and replies', async () => {
  const [pam] = await Promise.all([join('pam'), account('quin')])
  const quin = await rustDevice('quin', 'pam')
  await waitForKeyPackages(pam, 'quin')
  await quin.enableEncryption()
  quin.send('from Rust, sealed')
  await pam.openDirect('quin')
  await pam.sees('from Rust, sealed')
  await pam.send('from a browser, sealed')
  assert.equal((await quin.receives('from a browser, sealed')).encryption, 'Decrypted')
  assert.equal(await quin.number(), await pam.safetyNumber())
})

for (const first of ['browser', 'Rust device']) {
  scenario(
    `a ${first} re-establishes a group that a member broke, and both clients name that member`,
    async () => {
      const [name, victimName] = first === 'browser' ? ['mal1', 'vic1'] : ['mal2', 'vic2']
      const [mal, vic] = await Promise.all([join(name), join(victimName)])
      const rust = await rustDevice(victimName, name)
      await until(
        'all devices have key packages',
        async () => (await keyPackageCount(mal, victimName)) === 2,
      )
      await Promise.all([mal.openDirect(victimName), vic.openDirect(name)])
      // Pause one of the two devices, so that the device named by `first` is the one that has to
      // reset the MLS group.
      const pause = (paused) =>
        first === 'browser'
          ? rust.signal(paused ? 'SIGSTOP' : 'SIGCONT')
          : vic.page.goto(paused ? 'about:blank' : `${proxy.url}#@${name}`)
      await pause(true)
      await corruptNextHandshake(mal.page)
      await mal.enableEncryption()
      const blamedByBrowser = () => vic.page.getByText(`${name} broke the encryption`).waitFor()
      const blamedByRust = () =>
        rust.waitForOutput(
          (one) => one.encryption === 'Unreadable(InvalidHandshake)' && one.sender === name,
        )
      await (first === 'browser'
        ? blamedByBrowser().then(() => vic.send('recovered'))
        : blamedByRust().then(() => rust.send('recovered')))
      await mal.sees('recovered')
      await pause(false)
      await Promise.all([blamedByBrowser(), blamedByRust()])
      await mal.send('to both')
      await Promise.all([vic.sees('recovered'), vic.sees('to both'), rust.receives('to both')])
      await vic.page.reload()
      await blamedByBrowser()
      assert.equal(await vic.page.getByText('broke the encryption').count(), 1)
      assert.equal(
        rust.output.filter((one) => one.encryption === 'Unreadable(InvalidHandshake)').length,
        1,
      )
    },
  )
}

scenario(
  'a browser enables encryption with a Rust device, and new devices join externally',
  async () => {
    const [rae] = await Promise.all([join('rae'), account('sol')])
    const sol = await rustDevice('sol', 'rae')
    await rae.openDirect('sol')
    await waitForKeyPackages(rae, 'sol')
    await rae.enableEncryption()
    for (const text of ['one', 'two', 'three']) await rae.send(text)
    assert.equal((await sol.receives('three')).encryption, 'Decrypted')
    const other = await rustDevice('sol', 'rae')
    other.send('a new Rust device')
    await rae.sees('a new Rust device')
    await sol.receives('a new Rust device')
    const tablet = await newDevice(rae)
    await tablet.openDirect('sol')
    await tablet.send('a new browser')
    for (const one of [sol, other])
      assert.equal((await one.receives('a new browser')).encryption, 'Decrypted')
    sol.send('everybody hears')
    for (const one of [rae, tablet]) await one.sees('everybody hears')
    assert.equal((await other.receives('everybody hears')).encryption, 'Decrypted')
    assert.equal(await sol.number(), await rae.safetyNumber())
  },
)

scenario(
  'both sides enable encryption at once: one wins and both messages are readable',
  async () => {
    const [tea] = await Promise.all([join('tea'), account('uli')])
    const uli = await rustDevice('uli', 'tea')
    await tea.openDirect('uli')
    await waitForKeyPackages(tea, 'uli')
    await Promise.all([tea.enableEncryption(), uli.enableEncryption()])
    await tea.send('by Tea')
    uli.send('by Uli')
    assert.equal((await uli.receives('by Tea')).encryption, 'Decrypted')
    await tea.sees('by Uli')
  },
)

scenario('tabs share the keys, and another tab continues when one closes', async () => {
  const [val, wanda] = await Promise.all([join('val'), join('wanda')])
  await val.openDirect('wanda')
  await wanda.openDirect('val')
  await waitForKeyPackages(val, 'wanda')
  await val.enableEncryption()
  const sent = []
  for (let round = 0; round < 5; round += 1) {
    const next = await val.tab()
    await val.openDirect('wanda', next)
    for (const page of [val.page, next]) {
      sent.push(`round ${round} of ${page === next ? 'the new tab' : 'the old tab'}`)
      await val.send(sent.at(-1), page)
      await val.sees(sent.at(-1), page)
    }
    await val.page.close()
    val.page = next
  }
  await wanda.sees(sent.at(-1))
  await val.seesState(sent.at(-1), 'delivered')
  assert.deepEqual(await wanda.texts(), sent)
  assert.deepEqual(await val.texts(), sent)
})

scenario('removed members cannot read later messages, and added members can', async () => {
  const [zed, abby, bix, cyd] = await Promise.all([
    join('zed'),
    join('abby'),
    join('bix'),
    join('cyd'),
  ])
  for (const other of ['abby', 'bix', 'cyd']) await waitForKeyPackages(zed, other)
  await zed.page.getByRole('button', { name: 'New conversation' }).click()
  await zed.pick('abby', 'bix')
  await zed.page.getByLabel('Group name').fill('Quiet')
  await zed.page.getByRole('button', { name: 'Create group' }).click()
  await zed.page.getByRole('heading', { name: 'Quiet' }).waitFor()
  await zed.send('before')
  await abby.openGroup('Quiet')
  await abby.sees('before')
  await abby.page.getByRole('button', { name: 'Conversation details' }).click()
  await abby.page.getByRole('button', { name: /^Members/ }).waitFor()
  assert.equal(
    await abby.page.getByRole('button', { name: 'Encrypt this conversation' }).count(),
    0,
  )
  await abby.page.keyboard.press('Escape')
  await zed.enableEncryption()
  await zed.send('for three')
  await abby.sees('for three')
  const labelled = abby.page.getByRole('article').filter({ hasText: 'Not encrypted' })
  assert.match(await labelled.innerText(), /before/)
  await screenshot(abby.page, 'not-encrypted')
  await bix.openGroup('Quiet')
  await bix.sees('for three')
  const members = async (act) => {
    await zed.page.getByRole('button', { name: 'Conversation details' }).click()
    await zed.page.getByRole('button', { name: /^Members/ }).click()
    await act()
    await zed.page.getByRole('button', { name: 'Close' }).click()
  }
  await members(async () => {
    await zed.page.getByRole('button', { name: 'Manage bix' }).click()
    await zed.page.getByRole('button', { name: 'Remove' }).click()
    await zed.page
      .getByRole('dialog', { name: 'Remove bix?' })
      .getByRole('button', { name: 'Remove' })
      .click()
    await zed.page.getByRole('button', { name: 'Manage bix' }).waitFor({ state: 'detached' })
  })
  await abby.send('for two')
  await zed.sees('for two')
  await members(() => zed.addMember('cyd'))
  await zed.send('for three again')
  await cyd.openGroup('Quiet')
  await cyd.sees('for three again')
  await cyd.send('here I am')
  for (const one of [zed, abby]) await one.sees('here I am')
  assert.deepEqual((await bix.texts()).slice(-1), ['for three'])
})

scenario('the cluster cannot read attachments of an encrypted conversation', async () => {
  const [xavi, yara] = await Promise.all([join('xavi'), join('yara')])
  await xavi.openDirect('yara')
  await yara.openDirect('xavi')
  await waitForKeyPackages(xavi, 'yara')
  await xavi.enableEncryption()
  await xavi.send('keys first')
  await yara.sees('keys first')
  await xavi.page.locator('input[type="file"]').setInputFiles({
    name: 'plan.txt',
    mimeType: 'text/plain',
    buffer: Buffer.from('the whole plan'),
  })
  await xavi.send('see the plan')
  await yara.sees('plan.txt')
  // Check that the stored data contains no plaintext. Each pattern has a space or a dot, because
  // base64 could spell any short word by chance.
  assert.doesNotMatch(await stored(yara, 'xavi'), /plan\.txt|the plan|whole plan/)
  assert.equal(await yara.download('plan.txt'), 'the whole plan')
})
