// Converts the users and conversations of an export.

import { InputError } from './errors.js'
import { readList } from './files.js'
import { chunks, fitText, LINE_MEMBERS_MAX, NAME_BYTES_MAX } from './limits.js'
import { MessageConverter } from './messages.js'
import { decodeEntities } from './renderer.js'
import { UNKNOWN_USER, Users } from './users.js'

/**
 * A Slack conversation with more members than this is imported as a channel instead of a group. A
 * group can hold 1,024 members, but it can never be turned into a channel, so this lower limit
 * leaves it room to grow.
 */
const GROUP_MEMBERS_MAX = 800
/** Slack allows 250 characters. */
const TOPIC_BYTES_MAX = 2_000
/** The export has only links to these. */
const DOCUMENT_LISTS = {
  'canvases.json': 'canvases',
  'lists.json': 'lists',
  'huddle_transcripts.json': 'huddle transcripts',
}

/**
 * Yields the import lines of the `SlackExport` in `source`, and records counts in `report`.
 * `uploader` is optional.
 */
export async function* convertWorkspace({ source, mapping, uploader, report }) {
  const users = new Users(await source.users(), mapping.users, report)
  const { conversations, omittedDays } = await source.conversations(mapping.folders)
  const groupIds = assignGroupIds(conversations, mapping.channels)
  const channelNames = new Map(conversations.map(({ id, name }) => [id, name]))
  const context = { source, users, channelNames, uploader, report }

  // Collect the authors of all messages first. The export names bots and the guests of shared
  // channels only in their messages, but may refer to them before those messages.
  for (const { id, days } of conversations) {
    if (groupIds.get(id) === null) continue
    for (const day of days) for (const message of await readList(day)) users.noteAuthor(message)
  }
  yield* users.takeLines()

  mergeDirectConversations(
    conversations.filter(({ id }) => groupIds.get(id) !== null),
    users,
  )
  for (const conversation of conversations) {
    const groupId = groupIds.get(conversation.id)
    if (groupId === null) {
      report.lost('conversations that --map leaves out', 1, conversation.name ?? conversation.id)
      omittedDays.push(...conversation.days)
      continue
    }
    for await (const line of convertConversation(conversation, groupId, context)) {
      yield* users.takeLines()
      yield line
    }
  }
  yield* users.takeLines()

  for (const day of omittedDays)
    report.lost('messages that --map leaves out', (await readList(day)).length)
  for (const [path, what] of Object.entries(DOCUMENT_LISTS))
    report.lost(what, (await source.takeList(path)).length)
  for (const path of source.unusedPaths()) report.lost('other files of the export', 1, path)
}

/**
 * Maps the id of each Slack conversation to the id of its Synod group, or to null if the
 * conversation is left out.
 */
function assignGroupIds(conversations, mapping) {
  const groupIds = new Map()
  const taken = new Set()
  const unused = new Set(mapping.keys())
  for (const { id, name } of conversations) {
    const keys = [id, name].filter((key) => mapping.has(key))
    const groupId = keys.length > 0 ? mapping.get(keys[0]) : id
    if (groupId !== null && taken.has(groupId))
      throw new InputError(`two conversations have the id ${groupId}. Give each its own`)
    for (const key of keys) unused.delete(key)
    taken.add(groupId)
    groupIds.set(id, groupId)
  }
  // Refuse a mapping that names an unknown channel. If a name was misspelt, a channel that the user
  // meant to leave out would otherwise be imported.
  if (unused.size > 0)
    throw new InputError(`the export has no channel ${[...unused].join(', ')}. Correct --map`)
  return groupIds
}

const membersOf = ({ members }, users) => [...new Set(members.map((id) => users.get(id)))]
const isDirect = ({ kind }, members) => kind === 'direct' && [1, 2].includes(members.length)

/**
 * Merges the direct conversations that are between the same two users.
 *
 * Such duplicates arise when several Slack accounts are mapped to one user. They become a single
 * conversation, whose messages must be in order of time.
 */
function mergeDirectConversations(conversations, users) {
  const byPair = new Map()
  for (const conversation of conversations) {
    const members = membersOf(conversation, users)
    if (!isDirect(conversation, members)) continue
    const pair = JSON.stringify(members.map(({ userId }) => userId).sort())
    if (byPair.has(pair)) byPair.get(pair).days.push(...conversation.days.splice(0))
    else byPair.set(pair, conversation)
  }
}

async function* convertConversation(conversation, groupId, context) {
  const { users, report } = context
  const { id, days } = conversation
  const label = conversation.name ?? id
  const members = membersOf(conversation, users)
  const pair = isDirect(conversation, members) && members
  if (pair) report.kept('direct conversations', days.length > 0 ? 1 : 0)
  else yield* groupLines(conversation, groupId, members, context)
  report.lost('pins', conversation.pins?.length, label)
  const target = pair ? { label, pair } : { label, groupId }
  yield* new MessageConverter(target, context).convert(days)
}

function* groupLines(conversation, groupId, members, context) {
  const { report } = context
  const name = fitText(groupName(conversation, members), NAME_BYTES_MAX, report)
  const owner = chooseOwner(conversation, members, context.users)
  const userIds = [...new Set([owner, ...members])].map(({ userId }) => userId)
  const isChannel = userIds.length > GROUP_MEMBERS_MAX
  const custom = {}
  for (const field of ['topic', 'purpose']) {
    const text = conversation[field]?.value
    if (text) custom[field] = fitText(decodeEntities(text), TOPIC_BYTES_MAX, report)
  }
  const customCount = Object.keys(custom).length

  report.kept('groups and channels', 1)
  report.kept('memberships', members.length)
  report.altered("topics and purposes: in the group's `custom`", customCount)
  if (conversation.is_archived) report.altered('archived channels: open again', 1, name)
  if (conversation.days.length === 0) report.altered('channels without a folder: empty', 1, name)
  if (!owner.canOwn) report.altered('channels without an active member: no active owner', 1, name)
  else if (!members.includes(owner))
    report.altered('public channels without an active member: an owner was added', 1, name)

  const [first, ...others] = chunks(userIds, LINE_MEMBERS_MAX)
  yield {
    type: 'group',
    groupId,
    name,
    members: first,
    ...(isChannel && { kind: 'channel', posting: 'members' }),
    ...(customCount > 0 && { custom }),
  }
  for (const add of others) yield { type: 'members', groupId, add }
}

function groupName({ id, kind, name }, members) {
  // A group direct message has a generated name such as `mpdm-ann--ben--cy-1`. Use the members'
  // names instead, as Slack does when it shows the conversation.
  if (!name || (kind === 'groupDirect' && name.startsWith('mpdm-')))
    return members.map(({ displayName }) => displayName).join(', ') || id
  return kind === 'canvasComments' ? name.replace(/^FC:\w+:/, 'Comments on ') : name
}

/**
 * Chooses a channel's owner: its creator if possible, and otherwise preferably an admin of the
 * workspace.
 *
 * If no member can own the channel, a user who is not a member may be chosen, but only for a public
 * channel.
 */
function chooseOwner({ kind, creator }, members, users) {
  const creatorUser = creator && users.get(creator)
  const best = (candidates) => {
    const able = candidates.filter(({ canOwn }) => canOwn)
    if (able.includes(creatorUser)) return creatorUser
    return able.find(({ isAdmin }) => isAdmin) ?? able.find(({ isGuest }) => !isGuest) ?? able[0]
  }
  const outsiders = () => (kind === 'public' ? users.all().filter(({ isGuest }) => !isGuest) : [])
  return best(members) ?? best(outsiders()) ?? members[0] ?? users.get(UNKNOWN_USER)
}
