// The backend of a help desk. A ticket is a managed group, and its state is in its tags.
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { createServerClient } from '@synod/sdk/server'
import express from 'express'

const apiKey = readFileSync('../synod-dev/api-key', 'utf8')
const synod = createServerClient({ url: 'http://127.0.0.1:7403', apiKey })
const users = { ada: 'Ada', tom: 'Tom', kim: 'Kim Lee' }
const agents = ['ada', 'tom']
for (const [id, displayName] of Object.entries(users)) await synod.putUser(id, { displayName })

const app = express().use(express.static('public'), express.json())
// For a trial only: this trusts the user id in the URL without any check. In a real application,
// take the user from your own login instead.
app.use((request, response, next) => {
  request.user = request.query.user
  return Object.hasOwn(users, request.user) ? next() : response.sendStatus(401)
})
app.post('/token', async ({ user }, response) => response.json(await synod.createSession(user)))

app.post('/tickets', async ({ user, body }, response) => {
  const groupId = `ticket-${randomUUID()}`
  const name = body.question.slice(0, 80)
  await synod.createGroup({ groupId, name, members: [user, ...agents], tags: ['open'] })
  // The customer is not a member of this group, so nothing in it can reach them.
  await synod.createGroup({ groupId: `${groupId}-notes`, name: 'Internal notes', members: agents })
  await synod.asUser(user).send({ groupId, messageText: body.question })
  response.json(groupId)
})

app.post('/tickets/:id/:action', async ({ user, params: { id, action } }, response) => {
  if (!agents.includes(user) || !/^ticket-[\da-f-]+$/.test(id)) return response.sendStatus(403)
  const closes = action === 'close'
  const tags = closes ? ['closed'] : ['open', `agent:${user}`]
  // Closing a ticket takes away the members' permissions, so they can only read it. `{}` restores
  // the default permissions.
  await synod.updateGroup(id, { tags, permissions: closes ? { member: [] } : {} })
  const messageText = `${users[user]} ${closes ? 'closed' : 'took'} this ticket.`
  response.json(await synod.asUser(user).send({ groupId: id, messageText, system: true }))
})

app.listen(3011, '127.0.0.1', () => console.log('Open http://localhost:3011/ and /inbox.html'))
