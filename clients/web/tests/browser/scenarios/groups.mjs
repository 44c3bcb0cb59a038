// Groups and their members.

import { account, join, scenario, screenshot } from '../support/harness.mjs'

scenario('a group is created and extended, and shows its membership changes', async () => {
  const [jan, kim, lou] = await Promise.all([join('jan'), join('kim'), account('lou')])
  await jan.page.getByRole('button', { name: 'New conversation' }).click()
  await jan.pick('kim')
  await jan.page.getByLabel('Group name').fill('Lunch')
  await jan.page.getByRole('button', { name: 'Create group' }).click()
  await jan.page.getByRole('heading', { name: 'Lunch' }).waitFor()
  await jan.send('soup today')
  await kim.openGroup('Lunch')
  await kim.sees('soup today')
  await jan.page.getByRole('button', { name: 'Conversation details' }).click()
  await jan.page.getByRole('button', { name: /^Members/ }).click()
  await jan.addMember('lou')
  await screenshot(jan.page, 'group-details')
  await jan.page.getByRole('button', { name: 'Close' }).click()
  await kim.page.getByText('jan added lou').waitFor()
  const groupId = decodeURIComponent(new URL(jan.page.url()).hash.slice(2))
  await lou.send({ groupId, messageText: 'with bread' })
  await jan.sees('with bread')
  await kim.page.getByRole('button', { name: 'Conversation details' }).click()
  await kim.page.getByRole('button', { name: 'Leave the group' }).click()
  await kim.page.getByRole('button', { name: 'Leave', exact: true }).click()
  await kim.page.getByText('No conversations yet').waitFor()
})
