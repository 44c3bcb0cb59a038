// Message search. The cluster searches the conversations that are not encrypted, and the device
// searches the rest, and whatever the cluster could not. The device has no index: it scans its
// messages from the newest, one chunk per transaction, and keeps only the best matches.

import { invalid, SynodError } from './errors.js'
import { isControl, isReadable, type Conversation, type Message } from './records.js'
import type { RestClient } from './rest.js'
import { throwIfAborted } from './runtime.js'
import type { Store } from './store.js'
import { parseQuery } from './tokenizer.js'
import type { SearchOptions, SearchResult } from './types.js'

const RESULTS_MAX = 50
/** The cluster's limit. */
const QUERY_CHARS_MAX = 256

export async function search(
  store: Store,
  rest: Pick<RestClient, 'search'>,
  me: string,
  query: string,
  { deviceOnly, signal }: SearchOptions,
): Promise<SearchResult> {
  const matches =
    typeof query === 'string' && [...query].length <= QUERY_CHARS_MAX
      ? parseQuery(query)
      : undefined
  if (!matches)
    throw invalid('query', `must contain a word, and have at most ${QUERY_CHARS_MAX} characters`)
  let found: Message[] = []
  const keep = (more: Message[]) => {
    found = [...found, ...more].sort((a, b) => b.at - a.at || b.seq - a.seq).slice(0, RESULTS_MAX)
  }
  const scan = async (conversations: Conversation[]) => {
    for (const { id } of conversations) {
      for (let before = Infinity; ;) {
        throwIfAborted(signal)
        const chunk = await store.messageChunk(id, before)
        keep(
          chunk.filter(
            (message) => isReadable(message) && !isControl(message) && matches(message.text),
          ),
        )
        const oldest = chunk.at(-1)
        if (!oldest || oldest.at < (found[RESULTS_MAX - 1]?.at ?? -Infinity)) break
        before = oldest.seq
      }
    }
  }

  const rows = (await store.conversations()).filter((row) => !row.left).sort((a, b) => b.at - a.at)
  // After a rewritten history, only the request shows that a conversation was encrypted.
  const isEncrypted = (row: Conversation) => row.encrypted || row.encryptionRequested
  const plain = rows.filter((row) => !isEncrypted(row))
  // The cluster would learn the words, and have nothing to search.
  if (!deviceOnly && rows.length > 0 && plain.length === 0 && (await store.isListSynced())) {
    await scan(rows)
    return { messages: found, server: 'complete' }
  }
  const request = deviceOnly
    ? undefined
    : rest.search(query, me).catch((error: unknown) => {
        if (error instanceof SynodError) return error
        throw error
      })
  const [response] = await Promise.all([request, scan(rows.filter(isEncrypted))])
  if (!response || response instanceof SynodError) {
    await scan(plain)
    return response
      ? { messages: found, server: 'unavailable', error: response }
      : { messages: found, server: 'skipped' }
  }
  const unavailable = new Set(response.unavailable)
  await scan(plain.filter(({ id }) => unavailable.has(id)))
  // Nothing authenticates what a node claims to have found in an encrypted conversation.
  const scanned = new Set([...unavailable, ...rows.filter(isEncrypted).map(({ id }) => id)])
  keep(response.messages.filter(({ conversation }) => !scanned.has(conversation)))
  if (response.isIndexing) return { messages: found, server: 'incomplete', indexing: true }
  return { messages: found, server: unavailable.size === 0 ? 'complete' : 'incomplete' }
}
