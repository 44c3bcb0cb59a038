// Tests of requests for encryption that are refused or cancelled, and of the encryption module in a
// second tab and while offline.

import assert from 'node:assert/strict'
import { stored, waitForKeyPackages } from '../support/encryption.mjs'
import {
  cluster,
  goOffline,
  goOnline,
  inspect,
  join,
  onCleanup,
  peer,
  peerDevice,
  proxy,
  scenario,
  until,
} from '../support/harness.mjs'

const REASON = 'This cluster does not allow turning on end-to-end encryption.'
const direct = (name) => ({ kind: 'direct', name })
const fetchedModule = () => proxy.served.filter((name) => name.includes('e2ee-'))
const buttonOf = (page) => (name) => page.getByRole('button', { name, exact: true })

async function forbidEncryption() {
  await cluster.synod('settings', 'set', 'start_encryption=nobody')
  onCleanup(() => cluster.synod('settings', 'set', 'start_encryption=anyone'))
}

/** Returns the files of the encryption module that the service worker has cached. */
const cachedModule = (page) =>
  page.evaluate(async () => {
    const requests = await (await caches.open('synod-shell-1')).keys()
    return requests.map(({ url }) => url).filter((url) => url.includes('e2ee-'))
  })

/** Asks for encryption while the page has no connection, so that the request waits, and writes `text`. */
async function requestWithoutConnection(person, text) {
  const button = buttonOf(person.page)
  proxy.acceptsConnections = false
  proxy.dropConnections()
  await button('Try now').waitFor()
  await person.openEncryption()
  await button('Encrypt it').click()
  await person.page.getByText('Setting up encryption').waitFor()
  await person.page.keyboard.press('Escape')
  await person.sendAndWait(text)
}

scenario(
  'where encryption is forbidden the module is not fetched, and none is offered',
  async () => {
    const friend = await peer('req-nobody-friend')
    await waitForKeyPackages(friend, friend.name)
    await forbidEncryption()
    const person = await join('req-nobody', { serviceWorker: true })
    const { page } = person
    const button = buttonOf(page)
    await page.evaluate(() => navigator.serviceWorker.ready.then(() => {}))
    await page.reload()
    await person.openDirect(friend.name)
    await person.send('before')
    await person.seesState('before', 'delivered')
    await button('Settings').click()
    await page.getByRole('button', { name: 'Your devices' }).click()
    await page.getByText('This browser').first().waitFor()
    await page.keyboard.press('Escape')
    await page.reload()
    await person.send('after a reload')
    await person.seesState('after a reload', 'delivered')
    assert.deepEqual(fetchedModule(), [])

    assert.equal(await button('Encryption is being set up').count(), 0)
  },
)

scenario(
  'what waited for a cancelled or refused request is sent only if the user asks',
  async () => {
    const [person, friend] = await Promise.all([join('req-cancel'), peer('req-cancel-friend')])
    const { page } = person
    const button = buttonOf(page)
    await waitForKeyPackages(friend, person.name)
    await person.openDirect(friend.name)
    await person.send('hello')
    await person.seesState('hello', 'delivered')

    await requestWithoutConnection(person, 'first secret')
    await person.openEncryption()
    await inspect(page, 'encryption-waiting')
    await page.getByRole('dialog').getByRole('button', { name: 'Cancel encryption' }).click()
    await button('Encrypt it').waitFor()
    await page.keyboard.press('Escape')
    await person.message('first secret').getByText('encryption was cancelled').waitFor()
    proxy.acceptsConnections = true
    await page.reload()
    await person.send('in the open')
    await person.seesState('in the open', 'delivered')
    await inspect(page, 'encryption-cancelled')
    assert.doesNotMatch(await stored(person, friend.name), /first secret/)
    await button('Send unencrypted').click()
    assert.equal((await friend.sees(person.name, 'first secret')).encryption, undefined)

    // Reload the page before the request for encryption is refused. The call that made the request
    // is then no longer waiting for the outcome, so the refused request stays in place.
    await forbidEncryption()
    await requestWithoutConnection(person, 'second secret')
    await page.reload()
    await button('Try now').waitFor()
    proxy.acceptsConnections = true
    await page.reload()
    await page.getByRole('alert').getByText(REASON).waitFor()
    await person.message('second secret').getByText('encryption was refused').waitFor()
    await inspect(page, 'encryption-refused-banner')
    await button('Cancel encryption').click()
    await page.getByText(REASON).waitFor({ state: 'detached' })
    await person.send('in the open again')
    await person.seesState('in the open again', 'delivered')
    assert.doesNotMatch(await stored(person, friend.name), /second secret/)
    await button('Send unencrypted').click()
    await friend.sees(person.name, 'second secret')
  },
)

scenario('the service worker keeps the current module, so that it loads offline', async () => {
  const [person, friend] = await Promise.all([
    join('req-offline', { serviceWorker: true }),
    peer('req-offline-friend'),
  ])
  const { page } = person
  await page.evaluate(async () => {
    await navigator.serviceWorker.ready
    await (await caches.open('synod-shell-1')).put('/assets/e2ee-old.wasm', new Response(''))
  })
  await page.reload()
  await person.openDirect(friend.name)
  await waitForKeyPackages(friend, person.name)
  await person.enableEncryption()
  const cached = await cachedModule(page)
  assert.ok(cached.length === 2 && !cached.join().includes('e2ee-old'), cached.join())

  await (await person.context.newCDPSession(page)).send('Network.clearBrowserCache')
  await goOffline()
  await page.reload()
  await person.sendAndWait('written offline')
  await until('the module runs', () => page.workers().some((worker) => /e2ee-/.test(worker.url())))
  await goOnline()
  assert.equal((await friend.sees(person.name, 'written offline')).encryption, 'opened')
})

scenario('a second tab verifies and backs up with the module of the first', async () => {
  const [person, friend] = await Promise.all([join('req-tabs'), peer('req-tabs-friend')])
  await person.openDirect(friend.name)
  await waitForKeyPackages(friend, person.name)
  await person.enableEncryption()
  await friend.send(person.name, 'to be backed up')
  const tab = await person.tab()
  const button = buttonOf(tab)
  await person.openDirect(friend.name, tab)
  await person.sees('to be backed up', tab)
  await button('Encrypted, not verified').click()
  assert.equal(
    await tab.getByLabel('Safety number').textContent(),
    await friend.client.encryption.safetyNumber(direct(person.name)),
  )
  await button('The numbers match').click()
  await tab.keyboard.press('Escape')
  for (const page of [tab, person.page]) await buttonOf(page)('Encrypted and verified').waitFor()

  await button('Set up a backup').click()
  await button('Create a recovery key').click()
  const key = await tab.getByRole('group', { name: 'Recovery key' }).textContent()
  await tab.getByLabel('I have saved my recovery key').check()
  await button('Done').click()
  await tab.getByText('The backup is up to date').waitFor()
  assert.deepEqual([person.page.workers().length, tab.workers().length], [1, 0])
  const laptop = await peerDevice(person.name)
  await laptop.client.keyBackup.unlock(key)
  await laptop.sees(friend.name, 'to be backed up')
})
