// How pages load the encryption module, which is WebAssembly in a worker, and what happens without it.

import assert from 'node:assert/strict'
import { visitApplication } from '../support/application.mjs'
import { waitForKeyPackages } from '../support/encryption.mjs'
import {
  account,
  inspect,
  passwordOf,
  peer,
  proxy,
  scenario,
  until,
  visit,
} from '../support/harness.mjs'

const direct = (name) => ({ kind: 'direct', name })
const isModule = (path) => /e2ee(-[\w-]+)?\.(wasm|js)$/.test(path)

/** Records in `window.answered` the names of the workers that have replied to a call. */
function watchWorkers() {
  window.answered = []
  window.Worker = class extends Worker {
    constructor(url, options) {
      super(url, options)
      this.addEventListener('message', ({ data }) => data.id && window.answered.push(options.name))
    }
  }
}

/** Exchanges encrypted messages, and checks that the page used a worker for the encryption. */
async function chatEncrypted(person, friend) {
  await waitForKeyPackages(friend, person.name)
  await person.enableEncryption()
  await person.send('from the page')
  assert.equal((await friend.sees(person.name, 'from the page')).encryption, 'opened')
  await friend.send(person.name, 'to the page')
  await person.sees('to the page')
  assert.ok(await person.page.evaluate(() => window.answered.includes('synod-e2ee')))
}

scenario(
  'the page fetches the module after its first screen, and runs it in a worker',
  async () => {
    const [person, friend] = await Promise.all([
      visit('mod-page'),
      peer('mod-page-friend'),
      account('mod-page', { password: passwordOf('mod-page') }),
    ])
    const { page } = person
    await friend.send(person.name, 'first screen')
    await page.getByLabel('Password').waitFor()
    assert.deepEqual(proxy.served.filter(isModule), [])
    await page.evaluate(watchWorkers)
    // Hold back the download of the module, to prove that the first screen and unencrypted chat
    // work without it.
    await page.evaluate(() => {
      const { fetch } = window
      const released = new Promise((resolve) => (window.release = resolve))
      window.fetch = async (...args) => {
        if (String(args[0]).endsWith('.wasm')) {
          window.shownAtFetch = document.body.innerText
          await released
        }
        return fetch(...args)
      }
    })
    await person.signIn()
    const shown = await until('the module is requested', () =>
      page.evaluate(() => window.shownAtFetch),
    )
    assert.doesNotMatch(shown, /Password/)
    await page.getByRole('link', { name: /first screen/ }).click()
    await person.send('without the module')
    await friend.sees(person.name, 'without the module')
    await page.evaluate(() => window.release())
    await chatEncrypted(person, friend)
  },
)

for (const usesCdn of [false, true]) {
  scenario(
    `the elements encrypt in a worker, with their files on ${usesCdn ? 'a third origin' : "the application's origin"}`,
    async () => {
      const name = usesCdn ? 'mod-cdn' : 'mod-shop'
      const [friend] = await Promise.all([peer(`${name}-friend`), account(name)])
      await friend.send(name, 'hello')
      const { person, page, embed, requested } = await visitApplication(name, { usesCdn })
      await page.evaluate(watchWorkers)
      await embed('synod-chat', { direct: friend.name })
      await person.sees('hello')
      await chatEncrypted(person, friend)
      assert.deepEqual(requested.filter(isModule), ['/e2ee/e2ee.wasm', '/e2ee/e2ee.js'])
    },
  )
}

scenario('a policy that blocks WebAssembly leaves plain chat working, and is named', async () => {
  const [friend, other] = await Promise.all([
    peer('mod-csp-friend'),
    peer('mod-csp-other'),
    account('mod-csp'),
  ])
  await friend.send('mod-csp', 'hello')
  const { person, page, embed, requested } = await visitApplication('mod-csp', {
    directives: "script-src 'self'",
  })
  const chat = await embed('synod-chat', { direct: friend.name })
  const [error] = await until('the application is told', () =>
    page.evaluate(() => window.shop.errors.length > 0 && window.shop.errors),
  )
  assert.equal(error.code, 'crypto_blocked')
  assert.match(error.message, /script-src 'wasm-unsafe-eval'/)
  await person.sees('hello')
  const explanation = page.getByText("needs the directive script-src 'wasm-unsafe-eval'.")
  await waitForKeyPackages(friend, other.name)
  await person.openEncryption()
  await page.getByRole('button', { name: 'Encrypt it' }).click()
  await explanation.waitFor()
  await inspect(page, 'encryption-blocked')
  await page.keyboard.press('Escape')
  await person.send('still plain')
  assert.equal((await friend.sees(person.name, 'still plain')).encryption, undefined)

  const group = await friend.client.groups.create('Sealed', [person.name, other.name])
  await friend.client.encryption.enable(group)
  await friend.send(group, 'not for this page')
  await chat.evaluate(
    (element, group) => Object.assign(element, { direct: undefined, group }),
    group.name,
  )
  await explanation.waitFor()
  await inspect(page, 'encryption-blocked-banner')
  await friend.client.send(direct(person.name), 'plain again')
  await until(
    'plain messages still arrive',
    async () => (await chat.getByText('plain again').count()) > 0,
  )
  assert.deepEqual(requested.filter(isModule), [])
  // Ignore the errors that browsers log for the violation of the content security policy.
  person.errors = person.errors.filter((text) => !/WebAssembly/.test(text))
})
