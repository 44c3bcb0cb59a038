// Fetches the conversation list, and converts its entries to the store's records.

import {
  boundCount,
  boundId,
  boundName,
  boundRanges,
  boundTime,
  checkConversationId,
} from '../bounds.js'
import type { Capability } from '../capabilities.js'
import { SynodError } from '../errors.js'
import { checkDerivedId, type ConversationId } from '../ids.js'
import type { EntryEdit } from '../list/edits.js'
import { LIST_PAGE_SIZE } from '../list/state.js'
import type { ProfileRow } from '../profiles/store.js'
import { newConversation, PINS_MAX, type Conversation } from '../records.js'
import type { Schemas } from '../routes.js'
import type { ConversationFilter, UnreadTotal } from '../types.js'
import { toMessage } from './messages.js'
import { toUser } from './people.js'
import type { Requests } from './requests.js'
import { route } from './transport.js'

const LIST_PAGE_MAX = 100
/**
 * The most profiles that come with one list entry. An entry has the profiles of the other members,
 * of the last message's sender, and of the users whom that message mentions.
 */
const ENTRY_PROFILES_MAX = 8
const OTHER_MEMBERS_MAX = 3
const TAGS_MAX = 16
/**
 * The most capabilities that are read from a response. This leaves room for capabilities that later
 * versions may add.
 */
const CAPABILITIES_MAX = 64
/** The cluster's limit on the number of unavailable conversation ids in one page. */
const LIST_IDS_MAX = 10_000
/** Problem codes that mean that the user is not, or no longer, a member of a conversation. */
const NOT_LISTED_CODES = new Set(['no_such_conversation', 'not_a_member'])
const FLAG_ROUTES = {
  pinned: '/v1/conversations/{conversation}/pin',
  archived: '/v1/conversations/{conversation}/archive',
  markedUnread: '/v1/conversations/{conversation}/unread',
} as const

/** Asks for a page of the list, or with `since` for its changes. */
export interface ListQuery {
  filter?: ConversationFilter
  onlyEncrypted?: boolean
  /** Words of the conversation's name. */
  name?: string
  after?: string
  since?: string
  limit?: number
}

export interface ListResponse {
  entries: Conversation[]
  profiles: ProfileRow[]
  removed: ConversationId[]
  /** The conversations that may be missing because their shard is unavailable. */
  unavailable: ConversationId[]
  /**
   * The position of the next page, or null on the last page. Even an empty page can be followed by
   * another.
   */
  next: string | null
  token: string
}

export class ListApi {
  constructor(private readonly requests: Requests) {}

  page(
    { filter = {}, onlyEncrypted, name, after, since, limit = LIST_PAGE_SIZE }: ListQuery,
    me: string,
  ): Promise<ListResponse> {
    const { pinned, archived, unread, tag } = filter
    const query = {
      pinned,
      archived,
      unread,
      tag,
      limit,
      after: after || undefined,
      since: since || undefined,
      q: name || undefined,
      encrypted: onlyEncrypted || undefined,
    }
    const requestedAt = Date.now()
    return this.requests.read(route('get', '/v1/conversations', { query }), (page) =>
      toListResponse(page, me, requestedAt),
    )
  }

  /** Returns one entry of the list; undefined if the user has no such conversation. */
  async entry(id: ConversationId, me: string): Promise<ListResponse | undefined> {
    const requestedAt = Date.now()
    try {
      return await this.requests.read(
        route('get', '/v1/conversations/{conversation}', { path: { conversation: id } }),
        (entry) => {
          if (entry.conversationId !== id) throw new RangeError('it is another conversation')
          return toListResponse(
            { conversations: [entry], next_after: null, token: '' },
            me,
            requestedAt,
          )
        },
      )
    } catch (error) {
      if (error instanceof SynodError && NOT_LISTED_CODES.has(error.code)) return undefined
      throw error
    }
  }

  unread(): Promise<UnreadTotal> {
    return this.requests.read(
      route('get', '/v1/unread'),
      ({ messages, conversations, capped }) => ({
        messages: boundCount(messages),
        conversations: boundCount(conversations),
        capped: capped === true,
      }),
    )
  }

  async markRead(conversation: ConversationId, sequence: number): Promise<void> {
    await this.requests.call('put', '/v1/conversations/{conversation}/read', {
      path: { conversation },
      body: { sequence },
    })
  }

  async edit(edit: EntryEdit): Promise<void> {
    const { requests } = this
    const path = { conversation: edit.conversation }
    if (edit.kind === 'cleared') {
      const query = { upTo: edit.value }
      await requests.call('delete', '/v1/conversations/{conversation}/history', { path, query })
    } else if (edit.kind === 'notifications') {
      const body = { level: edit.value }
      await requests.call('put', '/v1/conversations/{conversation}/notifications', { path, body })
    } else if (edit.value) await requests.call('put', FLAG_ROUTES[edit.kind], { path })
    else await requests.call('delete', FLAG_ROUTES[edit.kind], { path })
  }
}

function toListResponse(
  page: Schemas['ConversationPage'],
  me: string,
  fetchedAt: number,
): ListResponse {
  const hidden = page.hidden?.slice(0, LIST_PAGE_MAX) ?? []
  const entries = [...page.conversations.slice(0, LIST_PAGE_MAX), ...hidden]
  // The cluster lists a hidden conversation both as hidden and as removed, for the sake of clients
  // that do not know about hiding. So the user has left a removed conversation only if it is not
  // also listed as hidden.
  const hasLeft = (id: string) => !hidden.some(({ conversationId }) => conversationId === id)
  const profiles = new Map<string, ProfileRow>()
  for (const entry of entries) {
    for (const user of entry.profiles?.slice(0, ENTRY_PROFILES_MAX) ?? []) {
      const userId = boundId(user.userId)
      profiles.set(userId, { userId, profile: { ...toUser(user), userId }, fetchedAt })
    }
  }
  return {
    entries: entries.map((entry) => toConversation(entry, me)),
    profiles: [...profiles.values()],
    removed: page.removed?.slice(0, LIST_IDS_MAX).filter(hasLeft).map(checkConversationId) ?? [],
    unavailable:
      page.unavailable
        ?.slice(0, LIST_IDS_MAX)
        .map(({ conversationId }) => checkConversationId(conversationId)) ?? [],
    next: typeof page.next_after === 'string' ? page.next_after : null,
    token: typeof page.token === 'string' ? page.token : '',
  }
}

function toConversation(entry: Schemas['Conversation'], me: string): Conversation {
  const lastMessage = entry.lastMessage
  const own = lastMessage?.senderId === me ? lastMessage : undefined
  const row = newConversation(checkConversationId(entry.conversationId), {
    kind: entry.kind === 'direct' ? 'direct' : 'group',
    name: boundId(entry.userId ?? entry.groupId),
  })
  checkDerivedId(row.id, me, row.peer)
  return {
    ...row,
    kind: entry.kind,
    posting: entry.posting,
    changes: boundCount(entry.lastChange),
    title: (row.peer.kind === 'group' && entry.name) || row.peer.name,
    unnamed: (row.peer.kind === 'group' && !entry.name) || undefined,
    memberCount: boundCount(entry.memberCount ?? 2),
    custom: entry.custom,
    muted: entry.muted,
    mentionsOnly: entry.notifications === 'mentions' || undefined,
    markedUnread: entry.markedUnread || undefined,
    clearedUpTo: entry.clearedUpTo === undefined ? undefined : boundCount(entry.clearedUpTo),
    hidden: entry.hidden,
    pins: entry.pins?.slice(-PINS_MAX).map((seq) => boundCount(seq)),
    last: boundCount(entry.lastSequence),
    retention:
      boundCount(
        entry.retention?.days ? entry.retention.days * 86_400 : entry.retention?.seconds,
      ) || undefined,
    at: boundTime(Date.parse(entry.lastActivity)),
    ...(lastMessage ? { lastMessage: toMessage(lastMessage, me, row.id) } : {}),
    read: boundCount(entry.read),
    unread: boundCount(entry.unread),
    mentions: boundCount(entry.mentions),
    first: Math.max(boundCount(entry.expiredUpTo), boundCount(entry.clearedUpTo)) + 1,
    deliveredToAll: own?.delivered ? boundCount(own.sequence) : 0,
    readByAll: own?.read ? boundCount(own.sequence) : 0,
    encrypted: entry.encrypted ?? false,
    unreadable: entry.unreadable ? boundRanges(entry.unreadable) : undefined,
    unreadCapped: entry.unreadCapped,
    pinned: entry.pinned,
    archived: entry.archived,
    capabilities: entry.capabilities?.slice(0, CAPABILITIES_MAX).map(boundName) as
      Capability[] | undefined,
    managed: entry.managed,
    tags: entry.tags?.slice(0, TAGS_MAX).map(boundName),
    avatar: entry.avatar && boundName(entry.avatar),
    otherMembers: entry.otherMembers?.slice(0, OTHER_MEMBERS_MAX).map(boundId),
  }
}
