// The backend of a marketplace. It creates one conversation for each listing and buyer.
import { readFileSync } from 'node:fs'
import { createServerClient } from '@synod/sdk/server'
import express from 'express'

const apiKey = readFileSync('../synod-dev/api-key', 'utf8')
const synod = createServerClient({ url: 'http://127.0.0.1:7403', apiKey })

// These stand in for your database.
const users = { ann: 'Ann Archer', ben: 'Ben Baker', cleo: 'Cleo Clark' }
const listings = [
  { id: 'bike', title: 'Road bike', price: '€450', seller: 'ann' },
  { id: 'lamp', title: 'Desk lamp', price: '€25', seller: 'ann' },
]
for (const [id, displayName] of Object.entries(users)) await synod.putUser(id, { displayName })

const app = express()
app.get('/', (request, response) => response.sendFile('index.html', { root: '.' }))
app.use('/photos', express.static('photos'))
app.get('/listings', (request, response) => response.json(listings))

// For a trial only: this trusts the user id in the URL without any check. In a real application,
// take the user from your own login instead.
app.use((request, response, next) => {
  request.user = request.query.user
  return Object.hasOwn(users, request.user) ? next() : response.sendStatus(401)
})
app.post('/token', async ({ user }, response) => response.json(await synod.createSession(user)))

app.post('/listings/:id/conversation', async ({ user, params }, response) => {
  const listing = listings.find(({ id }) => id === params.id)
  if (!listing || listing.seller === user) return response.sendStatus(404)
  // The group id is derived from the listing and the user, so a second click opens the same
  // conversation.
  const groupId = `listing-${listing.id}-${user}`
  await synod
    .createGroup({ groupId, name: listing.title, members: [listing.seller, user] })
    .catch((error) => {
      if (error.code !== 'name_taken') throw error
    })
  await synod.setGroupAvatar(groupId, readFileSync(`photos/${listing.id}.png`))
  response.json(groupId)
})

app.listen(3010, '127.0.0.1', () => console.log('Open http://localhost:3010/?user=ben'))
