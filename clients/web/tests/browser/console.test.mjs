// Tests the console and the demo's links in Chromium, against one `synod demo`.
//
// The pages are those embedded in the binary, served under the nodes' own content security policy.
// The tests must run in order, because the last ones kill nodes.

import assert from 'node:assert/strict'
import { after, before, describe, test } from 'node:test'
import { axe, DESKTOP, openBrowser, PHONE, readDownload, screenshot } from './support/browser.mjs'
import { startDemo } from './support/demo.mjs'
import { Person } from './support/people.mjs'
import { TIMEOUT_MS, until } from './support/until.mjs'

const HOSTILE = `<img src=x onerror="console.log('synod: script ran')">{a}\u202e${'W'.repeat(150)}`

describe('the console', { timeout: 600_000 }, () => {
  let browser
  let demo
  /** The console at node 1, in a browser that trusts the nodes' certificates. */
  let page
  /**
   * The console opened from the demo's link, in a browser that does not trust the nodes'
   * certificates.
   */
  let linked
  const profiles = []

  async function openProfile(options) {
    const context = await browser.newContext({
      viewport: DESKTOP,
      reducedMotion: 'reduce',
      ...options,
    })
    context.setDefaultTimeout(TIMEOUT_MS)
    profiles.push(new Person('', '', context, await context.newPage()))
    return profiles.at(-1).page
  }

  const button = (name, within = page) => within.getByRole('button', { name, exact: true })
  const dialog = () => page.getByRole('dialog')
  const row = (text) => page.getByRole('row').filter({ hasText: text })
  const sees = (text, within = page) => within.getByText(text).first().waitFor()
  const open = (screen, on = page) => on.getByRole('link', { name: screen }).click()

  /** Checks the page as it is now, on a desktop in light colours and on a phone in dark ones. */
  async function inspect(name, on = page) {
    await screenshot(on, `console-${name}`)
    for (const [viewport, colorScheme] of [
      [PHONE, 'dark'],
      [DESKTOP, 'light'],
    ]) {
      await Promise.all([on.setViewportSize(viewport), on.emulateMedia({ colorScheme })])
      await until(`${name} fits the window`, () =>
        on.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
      )
      await axe(on, name)
    }
  }

  /**
   * Clicks an action's button, checks that the confirmation dialog names `object`, and confirms.
   */
  async function act(within, action, object) {
    await button(action, within).click()
    await sees(object, dialog())
    await button(action.replace(' sender', ''), dialog()).click()
    await dialog().waitFor({ state: 'detached' })
  }

  /** Declares a test that fails if a page logs an error, and prints the pages if it fails. */
  const scenario = (name, run) =>
    test(name, async () => {
      try {
        await run()
        assert.deepEqual(
          profiles.flatMap(({ errors }) => errors.splice(0)),
          [],
        )
      } catch (error) {
        for (const tab of profiles.flatMap(({ context }) => context.pages())) {
          console.log(
            `${tab.url()} shows:\n${(await tab.locator('body').innerText()).replace(/\s+/g, ' ').slice(0, 2_000)}`,
          )
        }
        await page.keyboard.press('Escape').catch(() => {})
        throw error
      }
    })

  before(async () => {
    demo = await startDemo()
    browser = await openBrowser()
    page = await openProfile({ ignoreHTTPSErrors: true, serviceWorkers: 'block' })
  })
  after(() => Promise.all([browser?.close(), demo?.stop()]))

  scenario(
    'a node takes no credentials from a link, and only an operator’s token signs in',
    async () => {
      const { hash } = new URL(demo.links.console)
      await page.goto(`${demo.url(1)}/${hash}`)
      await page.getByLabel('Password').waitFor()
      await page.goto(`${demo.url(1)}/console/${hash}`)
      for (const token of ['wrong', demo.operator]) {
        await page.getByLabel('Operator token').fill(token)
        await button('Sign in').click()
        if (token === demo.operator) break
        await sees('This is not the token of an operator')
        await inspect('sign-in')
      }
      await sees('The cluster is healthy')
      assert.equal(await page.evaluate(() => localStorage.length), 0)
    },
  )

  scenario(
    'an operator inspects shards, drains a node, takes a backup and changes a setting',
    async () => {
      await open('Shards')
      await button('Diagnose', row('Metadata')).click()
      await sees('Diagnosed by node 1', dialog())
      await inspect('diagnosis')
      await button('Close').click()
      await inspect('shards')

      await open('Nodes')
      await act(row('Node 3'), 'Drain', 'Node 3')
      await sees('Draining', row('Node 3'))
      await inspect('nodes')
      await act(row('Node 3'), 'Stop draining', 'Node 3')

      await open('Backups')
      await button('Back up now').click()
      await sees('Directory', page.getByRole('region', { name: 'Node 3' }))
      await sees('Complete', page.getByRole('region', { name: 'Node 1' }))
      await inspect('backups')

      await open('Settings')
      await button('Change', row('message_retention')).click()
      await dialog().getByLabel('Value').fill('1')
      await dialog().getByLabel('Unit').selectOption('second')
      await button('Save and erase').click()
      await sees('must be from 10', dialog())
      await dialog().getByLabel('Unit').selectOption('day')
      await sees('messages older than 1 day will be erased', dialog())
      await inspect('setting')
      await button('Save and erase').click()
      await sees('1 day', row('message_retention'))
      await button('Change', row('push_content')).click()
      await dialog().getByLabel('Value').selectOption('On')
      await button('Save').click()
      await row('push_content').getByText('On', { exact: true }).waitFor()
      await inspect('settings')

      await open('Metrics')
      await sees(/\d ms/, page.getByRole('region', { name: '99th percentile' }))
      await inspect('metrics')
    },
  )

  scenario(
    'an operator manages keys, webhooks, reports and users, whose texts stay text',
    async () => {
      await open('API keys')
      await button('New API key').click()
      await dialog().getByLabel('Name').fill('billing')
      await dialog().getByLabel('moderation').uncheck()
      await button('Create').click()
      await sees(/^synod_sk_/, dialog())
      await inspect('secret')
      await button('Close').click()
      // Wait until the dialog is removed. The browser hides a dialog at once, but only notifies the
      // page in a later task.
      await page.locator('dialog').waitFor({ state: 'detached' })
      await sees('users, messages, events', row('billing'))
      assert.doesNotMatch(await page.content(), /synod_sk_/)
      await inspect('keys')
      await act(row('billing'), 'Revoke', 'billing')
      await row('billing').waitFor({ state: 'detached' })

      await open('Webhooks')
      await button('New webhook').click()
      await dialog()
        .getByLabel('URL')
        .fill(`https://hooks.invalid/${encodeURIComponent(HOSTILE)}`)
      await inspect('new-webhook')
      await button('Create').click()
      await sees(/^whsec_/, dialog())
      await button('Close').click()
      const user = 'mal/+=..'
      await Promise.all([
        demo.backend.putUser(user, { displayName: HOSTILE }),
        demo.backend.putUser('victim'),
      ])
      const sender = demo.backend.asUser(user)
      const { accessToken } = await demo.backend.createSession(user)
      const headers = {
        authorization: `Bearer ${accessToken}`,
        'content-type': 'text/html',
        'content-disposition': 'attachment; filename=page.html',
      }
      const { uri } = await (
        await fetch(new URL('/asset', demo.links.alice), { method: 'POST', headers, body: HOSTILE })
      ).json()
      const { canonicalId } = await sender.send({
        receiverId: 'victim',
        messageText: HOSTILE,
        attachmentURI: [uri, 'https://scam.example/'],
        custom: { note: HOSTILE },
        mentions: ['victim'],
      })
      await sender.react(canonicalId, '<b>scam.example</b>')
      await demo.backend
        .asUser('victim')
        .request('post', '/v1/reports', { body: { canonicalId, reason: HOSTILE } })
      await sees('Last failure')
      await inspect('webhooks')
      await act(page, 'Delete', 'hooks.invalid')
      await sees('There are no webhooks')

      await open('Reports')
      assert.equal(await page.getByRole('blockquote').textContent(), HOSTILE)
      const fact = (name) => page.locator(`dt:text-is("${name}") + dd`).last().textContent()
      assert.deepEqual(await Promise.all(['Sender’s name', 'Address', 'Mentions'].map(fact)), [
        HOSTILE.replace('\u202e', ''),
        `${uri}\nhttps://scam.example/`,
        'victim',
      ])
      assert.deepEqual(JSON.parse(await fact('Custom data')), { note: HOSTILE })
      assert.match(await fact('Reaction'), /^<b>scam.example<\/b>/)
      assert.equal(await page.getByRole('article').locator('a, img, b').count(), 0)
      await inspect('reports')
      await act(page, 'Remove reaction', user)
      await sees('Removed', page.getByRole('article'))
      assert.deepEqual(
        (await sender.request('get', '/v1/messages/{id}', { path: { id: canonicalId } }))
          .reactions ?? [],
        [],
      )
      await act(page, 'Delete message', canonicalId)
      const message = await demo.backend
        .asUser('victim')
        .request('get', '/v1/messages/{id}', { path: { id: canonicalId } })
      assert.doesNotMatch(JSON.stringify(message), /onerror/)
      await sees('Message deleted', page.getByRole('article'))
      assert.ok(await button('Delete message').isDisabled())
      assert.equal(await readDownload(page, () => button('Download').click()), HOSTILE)
      await act(page, 'Suspend sender', user)
      await act(page, 'Dismiss', 'victim')
      await sees('There are no reports')

      await open('Users')
      await sees('<img src=x', row(user))
      await inspect('users')
      await page.getByRole('searchbox').fill('mal')
      await row('alice').waitFor({ state: 'detached' })
      await act(row(user), 'Reinstate', user)
      await act(row(user), 'Sign out', user)
      await button('Delete', row(user)).click()
      await inspect('delete-user')
      await button('Cancel').click()
      assert.equal((await demo.backend.getUser(user)).state, 'active')
      await act(row(user), 'Suspend', user)
      await sees('Suspended', row(user))
      await act(row(user), 'Delete', user)
      await sees(/deleted/i, row(user))
      await button('End a direct conversation').click()
      await dialog().getByLabel('Id of one user').fill('victim')
      await dialog().getByLabel('Id of the other user').fill(user)
      await inspect('end-conversation')
      await button('Delete', dialog()).click()
      await dialog().waitFor({ state: 'detached' })
      assert.deepEqual(
        (await demo.backend.asUser('victim').request('get', '/v1/conversations')).conversations,
        [],
      )

      await open('Audit log')
      await sees(user, page.getByRole('row').nth(1))
      await inspect('audit')
      await page.getByRole('searchbox').fill('key:demo')
      await row('billing').first().waitFor({ state: 'detached' })
      await sees('victim')
    },
  )

  scenario(
    'an operator pages through groups, and renames one, changes its members and deletes it',
    async () => {
      const owner = demo.backend.asUser('founder')
      await Promise.all(['founder', 'heir', 'guest'].map((user) => demo.backend.putUser(user)))
      await Promise.all(
        Array.from({ length: 51 }, (_, at) =>
          owner.createGroup({ groupId: `team-${10 + at}`, name: `Team ${10 + at}`, members: [] }),
        ),
      )
      await open('Groups')
      await row('lobby').waitFor()
      await page.getByRole('searchbox').fill('team-')
      await row('lobby').waitFor({ state: 'detached' })
      await button('Next').click()
      await button('Rename', row('team-60')).click()
      await dialog().getByLabel('Name').fill(HOSTILE)
      await button('Rename', dialog()).click()
      await sees('<img src=x', row('team-60'))
      await inspect('groups')

      await button('Members', row('team-60')).click()
      await button('Add members').click()
      await dialog().getByLabel('User ids').fill('heir, guest')
      await button('Add').click()
      await button('Set role', row('heir')).click()
      await dialog().getByRole('combobox').selectOption('Owner')
      await button('Set role', dialog()).click()
      await sees('Owner', row('heir'))
      await inspect('members')
      await act(row('founder'), 'Remove', 'founder')
      await row('founder').waitFor({ state: 'detached' })
      const { members } = await demo.backend.asUser('heir').getGroup('team-60')
      assert.deepEqual(members.map(({ userId, role }) => `${userId} ${role}`).sort(), [
        'guest member',
        'heir owner',
      ])
      await button('All groups').click()
      await act(row('team-60'), 'Delete', 'team-60')
      await sees('No group has such an id')
    },
  )

  scenario(
    'alice and bob chat through their links while the console shows the death of the node that served them',
    async () => {
      for (const link of Object.values(demo.links))
        assert.ok(demo.output().includes(link), `the demo prints ${link}`)
      linked = await openProfile()
      const [profile] = profiles.slice(-1)
      const alice = await profile.context.newPage()
      const bob = await profile.context.newPage()
      await Promise.all([
        linked.goto(demo.links.console),
        alice.goto(demo.links.alice),
        bob.goto(demo.links.bob),
        open('Overview'),
      ])
      await Promise.all(
        [alice, bob].map((tab) => tab.getByRole('link', { name: 'lobby' }).waitFor()),
      )
      await Promise.all([profile.openDirect('bob', alice), profile.openDirect('alice', bob)])
      await profile.send('before', alice)
      await profile.sees('before', bob)
      const roles = (on, node) =>
        on
          .getByRole('region', { name: 'Leaders and replicas' })
          .getByRole('row', { name: `Node ${node}` })
      await Promise.all([
        sees('The cluster is healthy', linked),
        sees(/^Leader$/, roles(linked, 1)),
      ])
      await inspect('overview', linked)

      await demo.kill(1)
      await profile.send('during', bob)
      await profile.sees('during', alice)
      for (const on of [linked, page]) {
        await sees('Node 1 is unreachable from node', on)
        await sees(/^(\d+) of \1$/, on)
        assert.deepEqual(
          new Set(await roles(on, 1).getByRole('cell').allTextContents()),
          new Set(['Unreachable']),
        )
        await sees(/Node [23] now leads/, on)
      }
      await inspect('degraded', linked)
      await open('Nodes', linked)
      await sees('synod node replace 1', linked)
      await inspect('silent-node', linked)

      await alice.goto('about:blank')
      await alice.goto(demo.links.alice)
      await alice.getByRole('link', { name: /during/ }).waitFor()
      const { accessToken } = await demo.backend.createSession('alice')
      const sessions = await fetch(new URL('/v1/sessions', demo.links.alice), {
        headers: { authorization: `Bearer ${accessToken}` },
      })
      assert.equal((await sessions.text()).match(/Demo link/g).length, 1)
      const cached = await alice.evaluate(async () => {
        await navigator.serviceWorker.ready
        return (await (await caches.open((await caches.keys())[0])).keys())
          .map(({ url }) => url)
          .join()
      })
      assert.match(cached, /assets\/index/)
      assert.doesNotMatch(cached, /console/)
      await Promise.all([alice.close(), bob.close(), page.close()])
    },
  )

  scenario(
    'the shard map shows a move that waits for a dead node, until the move is cancelled',
    async () => {
      const roles = async () =>
        String((await linked.getByTitle('Shard 1:').allTextContents()).sort())
      const shows = (...expected) =>
        until(
          `the roles in shard 1 are ${expected}`,
          async () => (await roles()) === String(expected),
        )
      const badge = linked
        .getByRole('row', { name: /^Shard 1 / })
        .getByText('Moving to 1', { exact: true })
      await open('Shards', linked)
      // Decommissioning node 2 leaves two nodes, so each shard is to have one voter. Shard 1's
      // voter is supposed to move to node 1, which is unreachable, so the move cannot finish.
      await demo.synod('node', 'decommission', '2')
      await Promise.all([shows('Leader', 'Moving out', 'Unreachable'), badge.waitFor()])
      await inspect('move', linked)
      await demo.synod('node', 'decommission', '2', '--undo')
      await Promise.all([
        shows('Follower', 'Leader', 'Unreachable'),
        badge.waitFor({ state: 'detached' }),
      ])
      await open('Overview', linked)
    },
  )

  scenario(
    'without a quorum the console shows what the node knows, and without any node how old that is',
    async () => {
      await demo.kill(2)
      await sees('This is what node 3 knows', linked)
      await linked.reload()
      await Promise.all(['have no quorum', /^0 of/, '1 of 3'].map((text) => sees(text, linked)))
      await inspect('no-quorum', linked)
      await open('API keys', linked)
      await sees('This cannot be read now', linked)
      await open('Overview', linked)

      const setHidden = (value) =>
        linked.evaluate((value) => {
          Object.defineProperty(document, 'hidden', { value, configurable: true }).dispatchEvent(
            new Event('visibilitychange'),
          )
        }, value)
      const age = linked.getByText(/This is \d+ seconds? old/)
      await setHidden(true)
      await age.waitFor()
      await setHidden(false)
      await age.waitFor({ state: 'detached' })

      await demo.kill(3)
      await Promise.all([age.waitFor(), sees('No node answers', linked), sees('1 of 3', linked)])
      await inspect('stale', linked)
      await button('Sign out', linked).click()
      await linked.getByLabel('Operator token').waitFor()
      assert.equal(await linked.evaluate(() => sessionStorage.length), 0)
    },
  )
})
