// Compiled against the installed package by examples.test.mjs; never run.

import { createClient, direct, SynodError, type Message } from '@synod/sdk'
import { useTimeline } from '@synod/sdk/react'
import { createServerClient } from '@synod/sdk/server'

const synod = createServerClient({ url: ['https://a'], apiKey: 'key' })
const client = await createClient({
  url: 'https://a',
  userId: 'ann',
  token: () => synod.createSession('ann'),
})
const message: Message = await client.send(direct('ben'), 'hello', { custom: { order: 1 } })
client.on('reaction', ({ reaction }) => client.messages.react(message, reaction))
client.on('error', (error) => error instanceof SynodError && error.requestId?.length)
useTimeline(direct('ben')).pending[0]?.problem?.code.trim()
await synod.putUser('ann', { displayName: 'Ann', custom: { plan: 'pro' } })
;(
  await synod.asUser('ann').send({ receiverId: 'ben', messageText: 'hi', custom: { order: 1 } })
).canonicalId.trim()
;(
  await synod.asUser('ann').request('get', '/v1/groups/{group}', { path: { group: 'g' } })
).members.at(0)
for await (const event of synod.events())
  if (event.type === 'message.created') event.data.messageText.trim()
await synod.asUser('ann').request('post', '/asset', { body: new Uint8Array(1) })
;(await synod.asUser('ann').request('get', '/asset/{id}', { path: { id: 'a' } })).size.toFixed()
await synod.import([{ type: 'user', userId: 'u1' }])
for await (const { type } of synod.events())
  if (type === 'member.updated' || type === 'conversation.updated') break

// @ts-expect-error A token callback needs the user's id.
await createClient({ url: 'https://a', token: () => '' })
// @ts-expect-error There is no such event.
client.on('mesage', () => {})
// @ts-expect-error A name is a string.
await synod.putUser('ann', { displayName: 1 })
// @ts-expect-error There is no such route.
await synod.request('get', '/v1/nothing')
