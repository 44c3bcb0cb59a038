// Message search.
//
// The cluster searches the conversations that are not encrypted. The device searches the encrypted
// ones, and any that the cluster could not search. The device has no search index. It scans its
// messages from the newest, one chunk per transaction, and keeps only the best matches.

import { invalid, SynodError } from './errors.js'
import { cursorOf } from './list/state.js'
import { isControl, isReadable, type Conversation, type Message } from './records.js'
import type { MessageApi } from './rest/messages.js'
import { throwIfAborted } from './runtime.js'
import type { Store } from './store.js'
import { parseQuery } from './tokenizer.js'
import type { SearchCursor, SearchOptions, SearchResult } from './types.js'

const RESULTS_MAX = 50
/** The longest query that the cluster accepts. */
const QUERY_CHARS_MAX = 256

type Position = SearchCursor['last']

const NEWEST: Position = { at: Number.MAX_SAFE_INTEGER, conversation: '', seq: 0 }

/** Orders matches, newest first. */
function compare(a: Position, b: Position): number {
  return b.at - a.at || b.conversation.localeCompare(a.conversation) || b.seq - a.seq
}

const nameOf = ({ conversation, seq }: Position) => `${conversation}-${seq}`

export async function search(
  store: Store,
  api: Pick<MessageApi, 'search'>,
  me: string,
  query: string,
  { conversation, deviceOnly, signal, after }: SearchOptions,
): Promise<SearchResult> {
  const matches =
    typeof query === 'string' && [...query].length <= QUERY_CHARS_MAX
      ? parseQuery(query)
      : undefined
  if (!matches)
    throw invalid('query', `must contain a word, and have at most ${QUERY_CHARS_MAX} characters`)
  let found: Message[] = []
  const keep = (more: Message[]) => {
    found = [...found, ...more].sort(compare).slice(0, RESULTS_MAX)
  }
  /**
   * Returns the matches found so far. Adds a cursor for the next page if the matches fill this
   * page, or if `hasMore` says that the cluster has more.
   */
  const page = (
    position: Omit<SearchCursor, 'last'> = after ?? { before: '', returned: [] },
    hasMore = false,
  ): Pick<SearchResult, 'messages' | 'next'> => {
    if (found.length < RESULTS_MAX && !hasMore) return { messages: found }
    const { at, conversation, seq } = found.at(-1) ?? after?.last ?? NEWEST
    return { messages: found, next: { ...position, last: { at, conversation, seq } } }
  }
  const scan = async (conversations: Conversation[]) => {
    for (const { id } of conversations) {
      for (let before = Infinity; ;) {
        throwIfAborted(signal)
        const chunk = await store.history.chunk(id, before)
        keep(
          chunk.filter(
            (message) =>
              isReadable(message) &&
              !isControl(message) &&
              compare(after?.last ?? NEWEST, message) < 0 &&
              matches(
                [message.text, ...(message.attachments ?? []).map(({ name }) => name)].join('\n'),
              ),
          ),
        )
        const oldest = chunk.at(-1)
        if (!oldest || oldest.at < (found[RESULTS_MAX - 1]?.at ?? -Infinity)) break
        before = oldest.seq
      }
    }
  }

  const stored = await (conversation
    ? store.conversations.some([conversation])
    : store.conversations.all())
  const rows = stored.filter((row) => !row.left).sort((a, b) => b.at - a.at)
  // Count a conversation with `encryptionRequested` as encrypted too. After the history of an
  // encrypted conversation was rewritten, that flag is the only sign that it was encrypted.
  const isEncrypted = (row: Conversation) => row.encrypted || row.encryptionRequested
  const plain = rows.filter((row) => !isEncrypted(row))
  // If all conversations are encrypted, do not ask the cluster: it would learn the search words and
  // have nothing to search. The device can only know this if it has stored the whole list.
  const isWholeList =
    conversation !== undefined || cursorOf(await store.list.state(), {}).after === null
  if (!deviceOnly && isWholeList && rows.length > 0 && plain.length === 0) {
    await scan(rows)
    return { ...page(), server: 'complete' }
  }
  if (!deviceOnly && after?.before === null) {
    await scan(rows.filter(isEncrypted))
    return { ...page(), server: 'complete' }
  }
  const before = after?.before ?? ''
  const request = deviceOnly
    ? undefined
    : api.search(query, me, before, conversation).catch((error: unknown) => {
        if (error instanceof SynodError) return error
        throw error
      })
  const [response] = await Promise.all([request, scan(rows.filter(isEncrypted))])
  if (!response || response instanceof SynodError) {
    await scan(plain)
    return response
      ? { ...page(), server: 'unavailable', error: response }
      : { ...page(), server: 'skipped' }
  }
  const unavailable = new Set(response.unavailable)
  await scan(plain.filter(({ id }) => unavailable.has(id)))
  // Ignore the cluster's matches in the conversations that this device has scanned itself. In an
  // encrypted conversation, nothing authenticates a match that a node claims to have found.
  const scanned = new Set([...unavailable, ...stored.filter(isEncrypted).map(({ id }) => id)])
  const hits = response.messages.filter(({ conversation }) => !scanned.has(conversation))
  const returned = new Set(after?.returned)
  // Hold back the device's own matches that are older than the cluster's current page. The
  // cluster's next page may have matches that are newer than them and must come first.
  const oldest = response.messages.at(-1)
  if (response.next !== null && oldest) found = found.filter(({ at }) => at >= oldest.at)
  keep(hits.filter((hit) => !returned.has(nameOf(hit))))
  for (const message of found) returned.add(nameOf(message))
  const result = hits.every((hit) => returned.has(nameOf(hit)))
    ? page({ before: response.next, returned: [] }, response.next !== null)
    : page({ before, returned: hits.map(nameOf).filter((name) => returned.has(name)) })
  if (response.isIndexing) return { ...result, server: 'incomplete', indexing: true }
  return { ...result, server: unavailable.size === 0 ? 'complete' : 'incomplete' }
}
