// An application with its own login. Only the two parts marked "Chat" concern Synod.
import { randomUUID } from 'node:crypto'
import { createServerClient } from '@synod/sdk/server'
import express from 'express'
import session from 'express-session'

const { SYNOD_URL = 'http://127.0.0.1:7403', SYNOD_API_KEY, PORT = 3000 } = process.env

// Stands in for your user database. Chat ids are opaque: others see them, and they never change.
const users = [
  { id: 'u-7f3a', email: 'ann@example.com', name: 'Ann', password: 'ann-password' },
  { id: 'u-91c2', email: 'ben@example.com', name: 'Ben', password: 'ben-password' },
]

// Chat: give each user an account. Repeating this is harmless.
const synod = createServerClient({ url: SYNOD_URL, apiKey: SYNOD_API_KEY })
const people = [
  ...users.map(({ id, name }) => ({ id, name })),
  { id: 'bot', name: 'Bot' },
  { id: 'support', name: 'Support' },
]
for (const { id, name } of people) await synod.putUser(id, { displayName: name })

const app = express()
app.use(express.urlencoded(), express.static('dist'))
app.use(
  session({
    secret: randomUUID(),
    resave: false,
    saveUninitialized: false,
    cookie: { sameSite: 'lax' },
  }),
)

app.get('/', (request, response) => response.sendFile('index.html', { root: '.' }))
app.get('/me', (request, response) =>
  response.json({ userId: request.session.userId, people, chatUrl: SYNOD_URL }),
)
app.post('/logout', (request, response) => request.session.destroy(() => response.end()))
app.post('/login', (request, response) => {
  const user = users.find(
    ({ email, password }) => email === request.body.email && password === request.body.password,
  )
  if (!user) return response.status(401).send('Wrong email or password.')
  request.session.regenerate(() => {
    request.session.userId = user.id
    response.redirect('/')
  })
})

// Chat: exchange the application's login for a chat session. The API key stays on the server.
app.post('/chat-token', async (request, response) => {
  const { userId } = request.session
  response.json(userId ? await synod.createSession(userId) : null)
})

app.listen(PORT, '127.0.0.1', (error) => {
  if (error) throw error
  console.log(`Open http://localhost:${PORT}`)
})
