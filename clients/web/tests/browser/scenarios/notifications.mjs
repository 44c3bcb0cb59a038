// Notifications, muting and Web Push.

import assert from 'node:assert/strict'
import { inspect } from '../support/browser.mjs'
import { account, fetchAs, join, peer, scenario, screenshot, until } from '../support/harness.mjs'
import { fakePushApi, serviceWorkerOf, startPushService } from '../support/push.mjs'

scenario(
  'a page notifies unless muted or read, a hidden tab suppresses no push, and pushes reach a closed page',
  async () => {
    const [nora, noel, noisy, service] = await Promise.all([
      join('nora', { serviceWorker: true }),
      peer('noel'),
      account('noisy', { displayName: '<b>Noisy</b>' }),
      startPushService(),
    ])
    const { context, page } = nora
    const button = (name) => nora.page.getByRole('button', { name })
    await context.addInitScript(fakePushApi, service.subscription)
    await page.evaluate(fakePushApi, service.subscription)
    await noisy.send({ receiverId: 'nora', messageText: 'before any permission' })
    await page.getByRole('link', { name: 'Noisy' }).waitFor()

    await button('Settings').click()
    await button('Notifications').click()
    await button('Turn on notifications').or(page.getByText('blocked for this site')).waitFor()
    await context.grantPermissions(['notifications'])
    await page.evaluate(() => dispatchEvent(new Event('focus')))
    await button('Turn on notifications').click()
    await page.getByText('They also arrive while this page is closed').waitFor()
    await inspect(page, 'notifications')
    await page.keyboard.press('Escape')
    const worker = await serviceWorkerOf(nora)

    // The open conversation causes no notification. A muted conversation causes none either, and is
    // not counted as unread.
    await nora.openDirect('noisy')
    await noisy.send({ receiverId: 'nora', messageText: 'in the open conversation' })
    await noel.send('nora', 'in **another** one')
    await worker.shows('noel: in another one')
    await button('Conversation details').click()
    await page.getByLabel('Nothing (muted)').check()
    await inspect(page, 'mute')
    await page.keyboard.press('Escape')
    assert.equal(await worker.click(), 'an open tab')
    await nora.sees('in another one')
    await page.getByRole('link', { name: /Noisy.*Muted/ }).waitFor()
    await noisy.send({ receiverId: 'nora', messageText: 'muted' })
    await page.getByRole('link', { name: /Muted.*1 unread/ }).waitFor()
    await until('the title has no count', async () => (await page.title()) === 'noel · Synod')
    await screenshot(page, 'muted-list')

    // Both this device and another one get a push. The push must not change the notification that
    // the page has already shown.
    const hook = {
      method: 'POST',
      headers: { 'content-type': 'application/json' },
      body: JSON.stringify({ kind: 'webhook', url: service.hookUrl }),
    }
    assert.equal((await fetchAs('nora', '/v1/push', hook)).status, 201)
    await page.evaluate(() => globalThis.setHidden(true))
    const pushOf = (list, { conversation, seq }) => {
      return until('the cluster pushes', () =>
        list.find((push) => push.conversationId === conversation && push.sequence === seq),
      )
    }
    const whileHidden = await noel.send('nora', 'while hidden')
    await worker.shows('noel: while hidden')
    await pushOf(service.hooks, whileHidden)
    await worker.push(await pushOf(service.pushes, whileHidden))
    await worker.push({ conversationId: 'f'.repeat(32), sequence: 1, unread: 3 })
    await worker.shows('Synod: 3 new messages', 'noel: while hidden')
    await page.evaluate(() => globalThis.setHidden(false))
    await worker.shows('Synod: 3 new messages')
    await worker.click()

    await page.close()
    await worker.push(await pushOf(service.pushes, await noel.send('nora', 'while closed')))
    await worker.shows('noel: 1 new message')
    const path = await worker.click()
    nora.page = await context.newPage()
    await nora.page.goto(new URL(path, nora.url).href)
    await nora.sees('while closed')

    await worker.push({ conversationId: 'f'.repeat(32), sequence: 2, unread: 1 })
    await worker.shows('Synod: 1 new message')
    await button('Settings').click()
    await button('Sign out of this browser').click()
    await nora.page.getByRole('button', { name: 'Sign out', exact: true }).click()
    await worker.shows()
    await until('the browser has unsubscribed and keeps nothing', () =>
      nora.page.evaluate(() => localStorage.length === 0),
    )
    const { registrations } = await (await fetchAs('nora', '/v1/push')).json()
    assert.deepEqual(
      registrations.map(({ kind }) => kind),
      ['webhook'],
    )
  },
)
