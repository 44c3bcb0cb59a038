// Managing conversations and the account: invitations, channels, retention, blocks, reports, privacy and deletion.

import assert from 'node:assert/strict'
import {
  account,
  axe,
  cluster,
  fetchAs,
  join,
  passwordOf,
  peer,
  proxy,
  scenario,
  screenshot,
  until,
  visit,
} from '../support/harness.mjs'

const HOSTILE = `<img src=x onerror=alert(1)>\u202e${'W'.repeat(50)}`

const dialog = ({ page }) => page.getByRole('dialog').last()
const press = (person, name) =>
  dialog(person)
    .getByRole('button', { name, exact: typeof name === 'string' })
    .click()
const shows = (person, text) => dialog(person).getByText(text).first().waitFor()
const openDetails = ({ page }) => page.getByRole('button', { name: 'Conversation details' }).click()

/** Checks the screen with axe in both colour schemes, and that no dialog scrolls sideways. */
async function check({ page }, name) {
  await screenshot(page, name)
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme })
    await axe(page, `${name}, ${colorScheme}`)
  }
  assert.ok(
    await page
      .getByRole('dialog')
      .evaluateAll((all) => all.every((one) => one.scrollWidth <= one.clientWidth)),
    `${name} overflows`,
  )
}

/** Returns all rows of the browser's storage as text. */
function stored({ page }) {
  return page.evaluate(async () => {
    const result = (request) =>
      new Promise((resolve) => {
        request.onsuccess = () => resolve(request.result)
      })
    const database = await result(indexedDB.open('synod'))
    const tables = await Promise.all(
      [...database.objectStoreNames].map((name) =>
        result(database.transaction(name).objectStore(name).getAll()),
      ),
    )
    database.close()
    return JSON.stringify(tables.flat(), (_, value) =>
      typeof value === 'bigint' ? String(value) : value,
    )
  })
}

async function reportsBy(user) {
  const found = []
  for await (const report of cluster.backend.reports())
    if (report.reporterId === user) found.push(report)
  return found
}

scenario(
  'an invitation to an encrypted group asks after signing in, and an admin deletes, bans, revokes and renames',
  async () => {
    const [host, guest] = await Promise.all([
      join('m-host', { permissions: ['clipboard-read', 'clipboard-write'] }),
      visit('m-guest'),
      account('m-guest', { password: passwordOf('m-guest') }),
      peer('m-member'),
    ])
    const backend = cluster.backend.asUser('m-host')
    const { groupId } = await backend.createGroup({ name: HOSTILE, members: ['m-member'] })
    await host.openGroup('WWW')
    await until(
      'the member has keys',
      async () =>
        (await (await fetchAs('m-host', '/v1/users/m-member/key-packages')).json()).keyPackages
          .length > 0,
    )
    await host.enableEncryption()
    await openDetails(host)
    await shows(host, 'You are an owner')
    await check(host, 'group-overview')
    await press(host, 'Invitation links')
    await dialog(host).getByLabel('Expires after').selectOption('1 hour')
    await press(host, 'Create link')
    await press(host, 'Copy')
    await shows(host, 'The link is copied')
    await check(host, 'invitations')
    const link = await host.page.evaluate(() => navigator.clipboard.readText())
    assert.match(link, new RegExp(`^${new URL(proxy.url).origin}/#invite=[\\w.-]+$`))
    await press(host, 'Close')

    await guest.page.goto(link)
    await guest.page.getByText('You have an invitation').waitFor()
    await guest.signIn()
    await shows(guest, '<img src=x onerror=alert(1)>')
    await check(guest, 'join')
    assert.equal((await backend.getGroup(groupId)).memberCount, 2)
    await press(guest, 'Join')
    await guest.send('buy cheap watches')
    assert.doesNotMatch(guest.page.url(), /invite/)

    await host.clickAction('cheap watches', 'Delete for everybody')
    await guest.sees('Message deleted by an admin')
    await openDetails(host)
    await press(host, /^Members/)
    await press(host, 'Manage m-guest')
    await check(host, 'members')
    await press(host, 'Ban')
    await press(host, 'Ban')
    await guest.page.getByText('You are not a member').waitFor()
    await guest.page.goto(link)
    await shows(guest, 'You are banned')
    await press(host, 'Back')
    await press(host, 'Banned people')
    await shows(host, 'm-guest')
    await check(host, 'bans')
    await press(host, 'Lift ban of m-guest')
    await shows(host, 'Nobody is banned')
    await press(host, 'Back')
    await press(host, 'Invitation links')
    await press(host, 'Revoke')
    await press(host, 'Revoke')
    await shows(host, 'The link is revoked')
    await guest.page.reload()
    await shows(guest, 'was revoked')
    await guest.page.goto(`${proxy.url}#invite=../sessions/current`)
    await shows(guest, 'is not valid')

    await press(host, 'Back')
    await press(host, 'Rename')
    await dialog(host).getByLabel('New name').fill('Farewell')
    await press(host, 'Save')
    await shows(host, 'The name is saved')
    await press(host, 'Back')
    await shows(host, 'Farewell')
    await press(host, 'Delete the group')
    await check(host, 'delete-group')
    await press(host, 'Delete')
    await host.page.getByText('No conversations yet').waitFor()
    await assert.rejects(backend.getGroup(groupId), { code: 'no_such_conversation' })
  },
)

scenario(
  'a channel is created, paged and handed over, and a plain member posts only where members do',
  async () => {
    const crowd = Array.from({ length: 55 }, (_, at) => `m-crowd${at + 10}`)
    const [editor, reader] = await Promise.all([
      join('m-editor'),
      join('m-reader'),
      ...crowd.map((name) => account(name)),
    ])
    await editor.page.getByRole('button', { name: 'New conversation' }).click()
    await press(editor, 'New channel')
    await dialog(editor).getByLabel('Channel name').fill('Town news')
    await editor.pick('m-reader')
    await check(editor, 'new-channel')
    await press(editor, 'Create channel')
    await editor.send('The bridge is open again')
    await reader.openGroup('Town news')
    await reader.page.getByText('Only owners and admins can post').waitFor()
    await reader.clickAction('The bridge', 'React with 👍')
    await editor
      .message('The bridge')
      .getByRole('button', { name: /^👍 by/ })
      .waitFor()
    await check(reader, 'channel-reader')
    await openDetails(reader)
    await screenshot(reader.page, 'channel-reader-details')
    assert.equal(
      await dialog(reader)
        .getByRole('button', { name: /Invitation|Banned|Rename|Delete (?!for me)/ })
        .count(),
      0,
    )
    await press(reader, 'Owners and admins')
    await shows(reader, 'm-editor')
    await press(reader, 'Close')

    const groupId = decodeURIComponent(new URL(editor.page.url()).hash.slice(2))
    await cluster.backend.asUser('m-editor').addMembers(groupId, crowd)
    await openDetails(editor)
    await shows(editor, 'Channel · 57 members')
    await press(editor, 'Leave the channel')
    await press(editor, 'Leave')
    await shows(editor, 'You are the only owner')
    await press(editor, 'Cancel')
    await press(editor, /^Members/)
    await shows(editor, 'm-crowd10')
    assert.equal(await dialog(editor).getByText('m-crowd64').count(), 0)
    await press(editor, 'Show more')
    await press(editor, 'Manage m-crowd64')
    await screenshot(editor.page, 'channel-members')
    await press(editor, 'Remove')
    await press(editor, 'Remove')
    await editor.page.getByText('m-crowd64').first().waitFor({ state: 'detached' })
    await dialog(editor).getByRole('searchbox').fill('m-r')
    await press(editor, 'Manage m-reader')
    await press(editor, 'Make admin')
    await reader.send('And the ferry runs')
    await press(editor, 'Close')
    await editor.sees('And the ferry runs')
    await editor.page.getByRole('link', { name: /unread/ }).waitFor({ state: 'detached' })
    await screenshot(editor.page, 'channel-owner')
    await openDetails(editor)
    await press(editor, 'Leave the channel')
    await press(editor, 'Leave')
    await editor.page.getByText('No conversations yet').waitFor()
    await openDetails(reader)
    await shows(reader, 'You are an owner')
    await press(reader, 'Close')

    await editor.page.getByRole('button', { name: 'New conversation' }).click()
    await press(editor, 'New channel')
    await dialog(editor).getByLabel('Channel name').fill('Town square')
    await dialog(editor).getByLabel('Every member can post').check()
    await editor.pick('m-reader')
    await press(editor, 'Create channel')
    await reader.openGroup('Town square')
    await reader.page.getByRole('textbox', { name: 'Message to Town square' }).waitFor()
    await reader.send('Who has seen my cat?')
    await editor.sees('Who has seen my cat?')
  },
)

scenario(
  'retention is set and shown, and expired messages leave the page and its storage',
  async () => {
    const [keeper, friend] = await Promise.all([join('m-keeper'), peer('m-friend')])
    const team = await friend.client.groups.create('Short memory', ['m-keeper'])
    await friend.send(team, 'fleeting in a group')
    await friend.send('m-keeper', 'lasting')
    await keeper.openDirect('m-friend')
    await keeper.sees('lasting')
    await openDetails(keeper)
    await press(keeper, /^Disappearing messages/)
    await dialog(keeper).getByLabel('7 days').check()
    await press(keeper, 'Save')
    await shows(keeper, 'New messages disappear 7 days after')
    await check(keeper, 'retention')
    await press(keeper, 'Close')
    const direct = { kind: 'direct', name: 'm-keeper' }
    await until(
      'the other side knows it',
      async () =>
        (await friend.client.timeline(direct).load()).conversation.retention === 7 * 86_400,
    )
    await friend.client.inbox.setRetention(direct, 1)
    await friend.send(direct, 'fleeting in private')

    await keeper.openGroup('Short memory')
    await keeper.sees('fleeting in a group')
    await friend.client.inbox.setRetention(team, 1)
    await keeper.page.getByText('m-friend set messages to disappear after 1 second').waitFor()
    await until(
      'nothing fleeting is stored',
      async () => !(await stored(keeper)).includes('fleeting'),
    )
    await keeper.message('fleeting').waitFor({ state: 'detached' })
    await keeper.openDirect('m-friend')
    await keeper.sees('lasting')
    await until(
      'no placeholder is left',
      async () => (await keeper.page.getByRole('article').count()) === 1,
    )
  },
)

scenario(
  'privacy settings hide reads and presence, and messages are reported and their sender blocked',
  async () => {
    const [victim, pest] = await Promise.all([join('m-victim'), peer('m-pest')])
    await victim.openDirect('m-pest')
    await victim.send('who is this?')
    await pest.sees('m-victim', 'who is this?')
    const presenceStatus = async () => (await fetchAs('m-pest', '/v1/presence/m-victim')).status
    await until('the presence is visible', async () => (await presenceStatus()) === 200)
    await victim.page.getByRole('button', { name: 'Settings' }).click()
    await press(victim, 'Privacy')
    await dialog(victim).getByLabel('Hide when I have read').check()
    await dialog(victim).getByLabel('Hide when I am online').check()
    await until('the presence is hidden', async () => (await presenceStatus()) === 403)
    await check(victim, 'privacy')
    await press(victim, 'Close')
    const { seq } = await pest.send('m-victim', HOSTILE)
    await until(
      'it is read',
      async () =>
        (await cluster.backend.asUser('m-victim').listConversations()).conversations[0].read ===
        seq,
    )
    const { lastMessage } = (await pest.rest.listConversations()).conversations[0]
    assert.deepEqual([lastMessage.delivered, lastMessage.read], [true, false])

    await victim.clickAction('onerror', 'Report')
    await dialog(victim).getByLabel('Spam or a scam').check()
    await dialog(victim).getByLabel('Details').fill('again')
    await press(victim, 'Send report')
    await shows(victim, 'have received your report')
    await press(victim, 'Close')
    await victim.enableEncryption()
    await pest.sees('m-victim', ({ encryption }) => encryption === 'beginning')
    await pest.send('m-victim', 'a secret threat')
    await victim.clickAction('a secret threat', 'Report')
    await dialog(victim).getByLabel('Harassment').check()
    await dialog(victim).getByLabel('Also block').check()
    await shows(victim, 'They will not see its files or any other message')
    await check(victim, 'report')
    await press(victim, 'Send report')
    await shows(victim, 'have received your report')
    await press(victim, 'Close')
    assert.deepEqual(
      (await reportsBy('m-victim')).map(({ reason, messageText, unverified }) => [
        reason,
        messageText,
        !!unverified,
      ]),
      [
        ['spam: again', HOSTILE, false],
        ['abuse', 'a secret threat', true],
      ],
    )

    await victim.page.getByText('You have blocked this person').waitFor()
    await screenshot(victim.page, 'blocked-composer')
    await assert.rejects(pest.send('m-victim', 'let me in'), { code: 'blocked' })
    await victim.page.getByRole('button', { name: 'Unblock' }).click()
    await victim.page.getByRole('textbox', { name: /^Message to/ }).waitFor()
    await openDetails(victim)
    await screenshot(victim.page, 'contact')
    await press(victim, 'Block this person')
    await press(victim, 'Block')
    await shows(victim, 'Unblock this person')
    await press(victim, 'Close')
    await victim.page.getByRole('button', { name: 'Settings' }).click()
    await screenshot(victim.page, 'settings-overview')
    await press(victim, /^Blocked people/)
    await check(victim, 'blocked-list')
    await press(victim, 'Unblock m-pest')
    await shows(victim, 'You have not blocked anybody')
    await pest.send('m-victim', 'sorry')
  },
)

scenario(
  'the password is changed, and deleting the account erases its messages and local data',
  async () => {
    const [leaver, stayer] = await Promise.all([join('m-leaver'), peer('m-stayer')])
    await leaver.openDirect('m-stayer')
    await leaver.send('forget me')
    await stayer.sees('m-leaver', 'forget me')
    await leaver.page.getByRole('button', { name: 'Settings' }).click()
    await press(leaver, 'Password and account')
    const fill = (label, text) =>
      dialog(leaver)
        .getByLabel(label, { exact: typeof label === 'string' })
        .fill(text)
    await fill('Current password', passwordOf('m-leaver'))
    await fill(/^New password/, 'another long password')
    await fill(/^Repeat/, 'another long passwort')
    await press(leaver, 'Change password')
    await shows(leaver, 'The two new passwords differ')
    await check(leaver, 'password')
    await fill(/^Repeat/, 'another long password')
    await press(leaver, 'Change password')
    await shows(leaver, 'Your password is changed')

    await press(leaver, 'Delete my account')
    await dialog(leaver).getByLabel('Erase my messages').check()
    await fill('Your password', passwordOf('m-leaver'))
    await press(leaver, 'Delete account')
    await shows(leaver, 'That is not your current password')
    await check(leaver, 'delete-account')
    await fill('Your password', 'another long password')
    await press(leaver, 'Delete account')
    await leaver.page.getByText('Your account is deleted').waitFor()
    assert.doesNotMatch(await stored(leaver), /m-leaver|m-stayer|forget me/)
    await stayer.sees('m-leaver', ({ deleted }) => deleted)
  },
)
