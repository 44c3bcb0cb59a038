// The backend of an assistant. It answers each question as a stream, while the model writes.
import { readFileSync } from 'node:fs'
import { createClient } from '@synod/sdk'
import { createServerClient } from '@synod/sdk/server'
import express from 'express'
import { complete } from './model.js'

const url = 'http://127.0.0.1:7403'
const synod = createServerClient({ url, apiKey: readFileSync('../synod-dev/api-key', 'utf8') })

await synod.putUser('assistant', { displayName: 'Assistant' })
const token = () => synod.createSession('assistant')
const bot = await createClient({ url, userId: 'assistant', token })
// If the model throws, its half-written answer is withdrawn, and `consume` asks again later. The
// answer's `messageId` is derived from the question, so it is the same after a crash, and the new
// answer replaces the half-written one.
bot.consume(({ conversation, peer, text, seq }) =>
  bot.stream(peer, (signal) => complete(text, signal), {
    replyTo: seq,
    messageId: `${conversation}-${seq}`,
  }),
)

const app = express()
app.get('/', (request, response) => response.sendFile('index.html', { root: '.' }))
app.post('/token', async (request, response) => {
  // For a trial only: this trusts the user id in the URL without any check. In a real application,
  // take the user from your own login instead.
  const user = `visitor-${request.query.user}`
  await synod.putUser(user, { displayName: 'You' })
  // The user may only ask. They cannot attach files, or turn on encryption, which would end the streaming.
  await synod
    .createGroup({
      groupId: `assistant-${user}`,
      name: 'Assistant',
      members: [user, 'assistant'],
      permissions: { member: ['post'] },
    })
    .catch((error) => {
      if (error.code !== 'name_taken') throw error
    })
  response.json(await synod.createSession(user))
})
app.listen(3012, '127.0.0.1', () => console.log('Open http://localhost:3012/'))
