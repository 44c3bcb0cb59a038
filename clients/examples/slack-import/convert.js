// Converts an unpacked Slack export into import lines:
//
//     node convert.js EXPORT_DIRECTORY | synod import -
//
// Slack's ids are opaque and permanent, so users and groups keep them. A message's id is its `ts`.
// Files are only named, and reactions are left out. One conversation is in memory at a time.

import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { basename, join } from 'node:path'

/** The most members of an imported group. */
const MEMBERS_MAX = 1024
/** The subtypes that someone wrote. The others are notices, such as joins, or records of edits. */
const WRITTEN = new Set([
  undefined,
  'bot_message',
  'me_message',
  'thread_broadcast',
  'file_share',
  'tombstone',
])

const directory = process.argv[2]
if (!directory || !existsSync(join(directory, 'users.json'))) {
  console.error('Usage: node convert.js EXPORT_DIRECTORY, where the directory has users.json')
  process.exit(2)
}

/** Returns the list in a file of the export; an empty one if the export lacks the file. */
function read(...path) {
  const file = join(directory, ...path)
  return existsSync(file) ? JSON.parse(readFileSync(file, 'utf8')) : []
}

async function write(line) {
  if (!process.stdout.write(`${JSON.stringify(line)}\n`)) await once(process.stdout, 'drain')
}

/** Display names by id, of the users who have been written. */
const names = new Map()

/** Bots and the guests of shared channels are missing from users.json, and are added when they appear. */
async function addUser(userId, name) {
  if (names.has(userId)) return
  const displayName = [...(name || userId)].slice(0, 64).join('') // At most 256 bytes.
  names.set(userId, displayName)
  await write({ type: 'user', userId, displayName })
}

/** Undoes Slack's markup: https://api.slack.com/reference/surfaces/formatting */
function plainText(text) {
  // One pass, so that neither a decoded `&lt;` nor a user's name is decoded again.
  const entities = { '&amp;': '&', '&lt;': '<', '&gt;': '>' }
  return text.replace(/<([^<>|]+)(?:\|([^<>]*))?>|&(?:amp|lt|gt);/g, (match, target, label) => {
    if (!target) return entities[match]
    const id = target.slice(1)
    const shown = label && plainText(label)
    if (target[0] === '@') return `@${names.get(id) ?? (shown || id)}`
    if (target[0] === '#') return `#${shown || (channelNames.get(id) ?? id)}`
    if (target[0] === '!') return shown || `@${id}`
    const url = plainText(target)
    // Slack adds the scheme to an address that was typed without one.
    return shown && !url.endsWith(shown) ? `${shown} (${url})` : shown || url
  })
}

function messageText({ text = '', attachments = [], files = [] }) {
  // Bots often put their whole message in an attachment.
  const body =
    text || attachments.map((attachment) => attachment.fallback ?? attachment.text ?? '').join('\n')
  return [plainText(body), ...files.map(({ name }) => `[File: ${name ?? 'deleted'}]`)]
    .filter(Boolean)
    .join('\n')
}

/** `to` returns the fields that address a sender's message, or undefined if they cannot write there. */
async function convertMessages(folder, to) {
  const path = join(directory, basename(folder))
  const days = existsSync(path)
    ? readdirSync(path).filter((name) => /^\d{4}-\d\d-\d\d\.json$/.test(name))
    : []
  // Times must not decrease, and Slack does not sort its files.
  const messages = days
    .flatMap((day) => read(basename(folder), day))
    .filter(({ subtype }) => WRITTEN.has(subtype))
    .sort((a, b) => a.ts - b.ts)
  const written = new Set()
  for (const message of messages) {
    const {
      ts,
      thread_ts: root,
      user,
      bot_id: bot,
      username,
      user_profile: profile,
      bot_profile: app,
    } = message
    const senderId = user ?? bot
    const text = messageText(message)
    const address = senderId && to(senderId)
    if (written.has(ts)) continue
    if (!address || !text) {
      console.error(
        `Left out ${folder} ${ts}: ${text ? 'its sender is unknown there' : 'it has no text'}`,
      )
      continue
    }
    await addUser(senderId, profile?.real_name ?? username ?? app?.name)
    const timestamp = new Date(Number(ts) * 1000).toISOString()
    // A root has its own `ts` as `thread_ts`, and may be older than the export.
    await write({
      type: 'message',
      senderId,
      ...address,
      messageId: ts,
      timestamp,
      messageText: text,
      ...(written.has(root) && { replyTo: root }),
    })
    written.add(ts)
  }
}

// Public channels, private channels, and direct messages of more than two users.
const channels = ['channels.json', 'groups.json', 'mpims.json'].flatMap((file) => read(file))
const channelNames = new Map(channels.map(({ id, name }) => [id, name]))

for (const { id, name, real_name: realName, profile } of read('users.json'))
  await addUser(id, profile?.display_name || profile?.real_name || realName || name)

for (const { id: groupId, name, creator, members: current = [] } of channels) {
  // The first member owns the group. An archived channel may have no members left.
  const members =
    current.length === 0 || current.includes(creator)
      ? [creator, ...current.filter((id) => id !== creator)]
      : current
  for (const id of members) await addUser(id)
  if (members.length <= MEMBERS_MAX) await write({ type: 'group', groupId, name, members })
  else {
    // Only a Synod channel, in which only owners and admins post, can have more.
    await write({ type: 'group', groupId, name, members: members.slice(0, 1), kind: 'channel' })
    console.error(
      `${name} is too large for a group. It becomes the channel ${groupId}: add its members with addMembers`,
    )
  }
  await convertMessages(name, () => ({ groupId }))
}

for (const { id, members } of read('dms.json')) {
  for (const member of members) await addUser(member)
  await convertMessages(id, (sender) =>
    members.includes(sender)
      ? { receiverId: members.find((other) => other !== sender) ?? sender }
      : undefined,
  )
}
