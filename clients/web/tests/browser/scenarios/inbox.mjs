// The inbox, imported history, and what administrators do to a group.

import assert from 'node:assert/strict'
import { writeFile } from 'node:fs/promises'
import { account, cluster, inspect, join, peer, scenario, until } from '../support/harness.mjs'

scenario(
  'pinned conversations come first, archived ones have their own list, and the title counts all but muted ones',
  async () => {
    const [person, ...senders] = await Promise.all([
      join('inbox-owner'),
      account('inbox-a'),
      account('inbox-b'),
      account('inbox-c'),
    ])
    const { page } = person
    const lists = (...names) =>
      until(
        `the list is ${names}`,
        async () =>
          String(
            (await page.locator('nav li .title').allTextContents()).map((text) => text.trim()),
          ) === String(names),
      )
    const titleIs = (title) =>
      until(`the title is ${title}`, async () => (await page.title()) === title)
    const sendAll = async () => {
      for (const sender of senders)
        await sender.send({ receiverId: person.name, messageText: 'Are you there?' })
    }
    async function set(name, label, isChecked = true) {
      await person.openDirect(name)
      await page
        .getByRole('region', { name: `Conversation with ${name}` })
        .getByRole('button', { name: 'Conversation details' })
        .click()
      await page.getByLabel(label).setChecked(isChecked)
      if (label === 'Pin') await inspect(page, 'inbox-details')
      await page.keyboard.press('Escape')
      await page
        .getByRole('link', { name: new RegExp(`${name}.*unread`) })
        .waitFor({ state: 'detached' })
      await page.evaluate(() => {
        location.hash = ''
      })
    }
    await sendAll()
    await lists('inbox-c', 'inbox-b', 'inbox-a')
    await titleIs('(3) Synod')
    await set('inbox-a', 'Pin')
    await set('inbox-c', 'Mute')
    await page.getByRole('link', { name: /inbox-c.*Muted/ }).waitFor()
    await set('inbox-b', 'Archive')
    await lists('inbox-a', 'inbox-c')
    await titleIs('Synod')

    await sendAll()
    await page.getByRole('link', { name: /inbox-c.*1 unread/ }).waitFor()
    await titleIs('(2) Synod')
    assert.equal(
      (await cluster.backend.asUser(person.name).request('get', '/v1/unread')).messages,
      2,
    )
    await page.reload()
    await lists('inbox-a', 'inbox-c')
    await inspect(page, 'inbox')
    await page.getByRole('button', { name: 'Archived (1) 1 unread' }).click()
    await lists('inbox-b')
    await inspect(page, 'archive')
    await set('inbox-b', 'Archive', false)
    await lists('inbox-a', 'inbox-c', 'inbox-b')
  },
)

scenario('imported history is read, and has its own dates, authors and threads', async () => {
  const groupId = 'imported-team'
  const message = (senderId, messageId, timestamp, messageText, replyTo) => ({
    type: 'message',
    groupId,
    senderId,
    messageId,
    timestamp,
    messageText,
    replyTo,
  })
  const friend = await peer('import-friend')
  const person = await join('import-reader', { locale: 'en-GB', timezoneId: 'UTC' })
  const { page } = person
  const file = `${cluster.data}/history.jsonl`
  await writeFile(
    file,
    [
      { type: 'user', userId: 'former-colleague', displayName: 'Frances Former' },
      { type: 'group', groupId, name: 'Old team', members: [person.name, friend.name] },
      message('former-colleague', 'm1', '2019-03-04T09:15:00Z', 'Shall we release on Friday?'),
      message(friend.name, 'm2', '2019-03-04T09:20:00Z', 'The tests still fail', 'm1'),
      message(person.name, 'm3', '2019-03-05T16:00:00Z', 'They pass now', 'm2'),
      message(friend.name, 'm4', '2020-01-02T08:00:00Z', 'Happy new year'),
    ]
      .map((line) => `${JSON.stringify(line)}\n`)
      .join(''),
  )
  await cluster.synod('import', file)
  await page.reload()
  const row = page.getByRole('link', { name: /Old team.*2 Jan 2020.*Happy new year/ })
  assert.doesNotMatch(await row.textContent(), /unread/)
  assert.equal(await page.title(), 'Synod')
  await row.click()
  const log = page.getByRole('log', { name: 'Messages', exact: true })
  const panel = page.getByRole('log', { name: 'Messages of the thread' })
  await log.getByRole('heading', { name: /Monday,? 4 March 2019/ }).waitFor()
  await log
    .getByRole('article')
    .first()
    .filter({ hasText: 'Frances Former' })
    .getByText('09:15')
    .waitFor()
  assert.equal(await log.getByText('New messages').count(), 0)
  await inspect(page, 'imported')
  await log.getByRole('button', { name: '2 replies' }).click()
  await panel.getByText('They pass now').waitFor()
  assert.deepEqual(await person.texts(panel), [
    'Shall we release on Friday?',
    'The tests still fail',
    'They pass now',
  ])
  await inspect(page, 'imported-thread')
  await page.getByRole('button', { name: 'Close the thread' }).click()

  await person.clickAction('Happy new year', 'Reply')
  await person.send('A late answer')
  await log.getByRole('button', { name: '1 reply' }).waitFor()
  const { replyTo, thread } = await friend.sees({ kind: 'group', name: groupId }, 'A late answer')
  assert.ok(thread > 0 && thread === replyTo, `thread ${thread}, reply to ${replyTo}`)
})

scenario(
  'an owner removes a reaction, an edit keeps the mentions right, and the backend is an administrator',
  async () => {
    const [person, spammer] = await Promise.all([join('olga'), peer('oskar'), account('otto')])
    const { page } = person
    const owner = cluster.backend.asUser(person.name)
    const { groupId } = await owner.createGroup({ name: 'Orchard', members: [spammer.name] })
    const group = { kind: 'group', name: groupId }
    const path = { group: groupId }
    await person.openGroup('Orchard')
    const { canonicalId: id } = await owner.send({
      groupId,
      messageText: 'Ask @oskar',
      mentions: [spammer.name],
    })
    await cluster.backend.request('post', '/v1/admin/groups/{group}/members', {
      path,
      body: { members: ['otto'] },
    })
    await page.getByText('An administrator added otto').waitFor()

    await spammer.client.messages.react(await spammer.sees(group, 'Ask @oskar'), 'scam.example')
    const reaction = page.getByRole('button', { name: /^scam.example by/ })
    await reaction.waitFor()
    await person.clickAction('Ask', 'Remove a reaction')
    await page.getByRole('radio', { name: 'scam.example' }).check()
    await inspect(page, 'remove-reaction')
    await page.getByRole('button', { name: 'Remove', exact: true }).click()
    await reaction.waitFor({ state: 'detached' })
    await spammer.sees(group, ({ reactions }) => reactions.length === 0)

    await person.clickAction('Ask', 'Edit')
    await page.getByRole('textbox', { name: /^Message to/ }).fill('Ask @ot')
    await page.getByRole('option', { name: 'otto' }).click()
    await page.keyboard.press('Enter')
    assert.deepEqual((await spammer.sees(group, 'Ask @otto')).mentions, ['otto'])
    const mention = person.message('Ask').locator('.mention', { hasText: '@otto' })
    await mention.waitFor()
    await owner.request('patch', '/v1/messages/{id}', {
      path: { id },
      body: { mentions: [], custom: { 'synod.forwarded': true } },
    })
    await mention.waitFor({ state: 'detached' })
    await person.message('Ask').getByText('Forwarded').waitFor()
  },
)
