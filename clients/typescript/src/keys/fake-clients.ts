// Test support: whole clients in one encrypted conversation, on a node in memory. A test fails if a client reports an error.

import { afterEach, expect, vi } from 'vitest'
import { createClient, type Client } from '../client.js'
import * as connection from '../connection.js'
import { direct, type Peer } from '../ids.js'
import { memoryStorage } from '../storage/memory.js'
import { directCluster, groupCluster } from './fake-cluster.js'
import { FakeNode } from './fake-node.js'

export let node: FakeNode
const clients: Client[] = []
/**
 * The errors that the clients have reported. A test that expects an error must remove it from this
 * list.
 */
export const errors: Error[] = []

afterEach(async () => {
  await Promise.all(clients.splice(0).map((client) => client.close()))
  expect(errors.splice(0)).toEqual([])
})

export const eventually = <T>(read: () => T) => expect.poll(read, { timeout: 40_000, interval: 20 })
export const peerOf = (client: Client): Peer =>
  node.log.peer.kind === 'group' ? node.log.peer : direct(client.userId === 'anna' ? 'ben' : 'anna')
export const view = (client: Client) => client.timeline(peerOf(client)).load()
export const send = (client: Client, text: string) => client.send(peerOf(client), text)
export const entryIds = (user = 'anna') =>
  [...(node.backups.get(user)?.entries.keys() ?? [])].sort()

export async function texts(client: Client): Promise<string[]> {
  const messages = (await view(client)).messages.filter(
    ({ encryption }) => encryption !== 'keys' && encryption !== 'beginning',
  )
  return messages.map(
    ({ text, deleted, encryption }) => text || (deleted ? '(deleted)' : `(${encryption})`),
  )
}

export async function open(storage = memoryStorage()): Promise<Client> {
  const client = await createClient({ url: 'https://node', storage })
  client.on('error', (error) => errors.push(error))
  clients.push(client)
  return client
}

/** Signs in as a new device, and waits until the device is ready to decrypt messages. */
export async function signIn(user: string, storage = memoryStorage()): Promise<Client> {
  const client = await open(storage)
  const published = node.log.packages.size
  await client.signIn(user, 'password')
  await eventually(() => node.log.packages.size).toBe(published + 1)
  if (node.log.epoch > 0)
    await eventually(
      async () => (await client.encryption.verifications(peerOf(client)).load()).members,
    ).not.toEqual([])
  return client
}

export const announced = async (client: Client) =>
  (await view(client)).messages.flatMap(({ newDevices }) => newDevices ?? [])

export function startNode(members?: string[]): void {
  node = new FakeNode(members ? groupCluster(members) : directCluster())
  vi.stubGlobal('fetch', node.fetch)
  vi.spyOn(connection, 'connect').mockImplementation(async () => node.connect())
}

export async function start(
  members?: string[],
  storage = memoryStorage(),
): Promise<{ anna: Client; ben: Client }> {
  startNode(members)
  const anna = await signIn('anna', storage)
  const ben = await signIn('ben')
  await anna.encryption.enable(peerOf(anna))
  await send(anna, 'first')
  await eventually(() => texts(ben)).toEqual(['first'])
  return { anna, ben }
}
