// A user without a browser: the SDK's client in this process, connected directly to a node.

import { createClient } from '@synod/sdk'
import { until } from './until.mjs'

/**
 * Converts a user's name into the peer of the direct conversation with that user. A peer is
 * returned unchanged.
 */
const toPeer = (to) => (typeof to === 'string' ? { kind: 'direct', name: to } : to)

/**
 * Connects a new device of an existing user. The device confirms that messages were delivered, but
 * does not mark any as read by itself.
 */
export async function connectPeer(cluster, name) {
  const token = () => cluster.backend.createSession(name, { deviceName: 'Node.js' })
  const client = await createClient({ url: cluster.urls[0], ca: cluster.ca, userId: name, token })
  const messages = async (to) =>
    (await client.timeline(toPeer(to), { pageSize: 500 }).load()).messages
  return {
    name,
    client,
    messages,
    /** The SDK's backend client, acting as this user. */
    rest: cluster.backend.asUser(name),
    /** Resolves with the stored message. */
    send: (to, text, options) => client.send(toPeer(to), text, options),
    texts: async (to) =>
      (await messages(to)).filter(({ deleted }) => !deleted).map(({ text }) => text),
    /** Waits for a message that has this text or satisfies this predicate, and returns it. */
    sees(to, expected) {
      const matches = typeof expected === 'string' ? ({ text }) => text === expected : expected
      return until(`${name} sees ${expected}`, async () => (await messages(to)).find(matches))
    },
  }
}
