// React bindings: a provider, and hooks that render again when the client's state changes.

import {
  createContext,
  createElement,
  useContext,
  useEffect,
  useMemo,
  useRef,
  useState,
  useSyncExternalStore,
  type ReactElement,
  type ReactNode,
} from 'react'
import { createClient, type Client } from './client.js'
import type { Peer } from './ids.js'
import type {
  ClientEvents,
  ClientOptions,
  ConnectionState,
  ConversationFilter,
  ConversationList,
  ConversationWindow,
  Loadable,
  Observable,
  Presence,
  Timeline,
  TimelineOptions,
  TimelineSnapshot,
  UnreadSnapshot,
  User,
} from './types.js'

const ClientContext = createContext<Client | undefined>(undefined)

/**
 * Creates a client, and closes it on unmount. The returned `client` and `error` are both undefined
 * until the client is ready or its creation has failed.
 *
 * A new client is created only when `url` or `userId` changes, so `token` may be an inline
 * function.
 */
export function useCreateClient(options: ClientOptions): {
  client: Client | undefined
  error: Error | undefined
} {
  const { url, userId } = options
  const latest = useLatest(options)
  const [result, setResult] = useState<{
    url: string
    userId: string | undefined
    client?: Client
    error?: Error
  }>()
  useEffect(() => {
    let isCurrent = true
    const first = latest.current
    const token: ClientOptions['token'] =
      first.token &&
      ((request) => (latest.current.userId === userId ? latest.current : first).token!(request))
    // In StrictMode, React runs the effect, cleans it up at once, and runs it again. Wait a tick,
    // so that the first run does not open a session.
    const opening = Promise.resolve().then(() =>
      isCurrent ? createClient({ ...first, token } as ClientOptions) : undefined,
    )
    opening.then(
      (client) => {
        if (isCurrent) setResult({ url, userId, client })
      },
      (error: Error) => {
        if (isCurrent) setResult({ url, userId, error })
      },
    )
    return () => {
      isCurrent = false
      setResult(undefined)
      opening.then(
        (client) => client?.close(),
        () => {},
      )
    }
  }, [url, userId, latest])
  const current = result?.url === url && result.userId === userId ? result : undefined
  return { client: current?.client, error: current?.error }
}

/** Provides the client to the hooks of all components below this one. */
export function SynodProvider({
  client,
  children,
}: {
  client: Client
  children?: ReactNode
}): ReactElement {
  return createElement(ClientContext.Provider, { value: client }, children)
}

export function useClient(): Client {
  const client = useContext(ClientContext)
  if (!client) throw new Error('This hook needs a <SynodProvider client={…}> above it.')
  return client
}

export function useConnection(): ConnectionState {
  return useObservable(useClient().connection)
}

/**
 * Returns a window on the conversations that match the filter. The filter may be a new object on
 * each render.
 */
export function useConversations({
  pinned,
  archived,
  unread,
  tag,
}: ConversationFilter = {}): ConversationList & Pick<ConversationWindow, 'loadMore'> {
  const client = useClient()
  const list = useMemo(
    () =>
      (pinned ?? archived ?? unread ?? tag) === undefined
        ? client.conversations
        : client.inbox.list({ pinned, archived, unread, tag }),
    [client, pinned, archived, unread, tag],
  )
  const snapshot = useObservable(list)
  return useMemo(() => ({ ...snapshot, loadMore: list.loadMore }), [list, snapshot])
}

/** Returns the unread totals of all conversations, for a badge. */
export function useUnread(): UnreadSnapshot {
  return useObservable(useClient().unread)
}

/**
 * Returns the timeline of the conversation with `peer`. `peer` may be a new object on each render.
 * Show a composer only if `conversation.canPost` is true.
 */
export function useTimeline(
  { kind, name }: Peer,
  { pageSize, maxMessages, start }: TimelineOptions = {},
): TimelineSnapshot & Omit<Timeline, keyof Loadable<unknown>> {
  const client = useClient()
  const timeline = useMemo(
    () => client.timeline({ kind, name }, { pageSize, maxMessages, start }),
    [client, kind, name, pageSize, maxMessages, start],
  )
  const snapshot = useObservable(timeline)
  return useMemo(() => {
    const { loadOlder, loadNewer, jumpTo, markRead, markSeen } = timeline
    return { ...snapshot, loadOlder, loadNewer, jumpTo, markRead, markSeen }
  }, [timeline, snapshot])
}

/** Watches a user's presence. Undefined until the cluster has reported it. */
export function usePresence(userId: string): Presence | undefined {
  const client = useClient()
  return useObservable(useMemo(() => client.presence([userId]), [client, userId]))[userId]
}

/** Observes a user's profile. Undefined until it is known. */
export function useProfile(userId: string): User | undefined {
  const client = useClient()
  return useObservable(useMemo(() => client.profiles.observe(userId), [client, userId]))
}

/** Calls the latest `listener` for each event of this type, while the component is mounted. */
export function useClientEvent<Type extends keyof ClientEvents>(
  type: Type,
  listener: (event: ClientEvents[Type]) => unknown,
): void {
  const client = useClient()
  const latest = useLatest(listener)
  useEffect(() => client.on(type, (event) => latest.current(event)), [client, type, latest])
}

function useObservable<T>({ subscribe, getSnapshot }: Observable<T>): T {
  return useSyncExternalStore(subscribe, getSnapshot, getSnapshot)
}

function useLatest<T>(value: T): { readonly current: T } {
  const ref = useRef(value)
  useEffect(() => {
    ref.current = value
  })
  return ref
}
