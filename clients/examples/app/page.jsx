import { direct } from '@synod/sdk'
import {
  SynodProvider,
  useClient,
  useConnection,
  useConversations,
  useCreateClient,
  useTimeline,
} from '@synod/sdk/react'
import { StrictMode, useEffect, useState } from 'react'
import { createRoot } from 'react-dom/client'

// The client calls this when it has no session, and renews the session by itself.
async function token() {
  const response = await fetch('/chat-token', { method: 'POST' })
  if (!response.ok) throw new Error(`/chat-token answered ${response.status}`)
  return response.json()
}

function App({ userId, people, chatUrl }) {
  const { client, error } = useCreateClient({ url: chatUrl, userId, token })
  if (!client) return <p>{error ? error.message : 'Loading…'}</p>
  return (
    <SynodProvider client={client}>
      <Chat people={people.filter(({ id }) => id !== userId)} />
    </SynodProvider>
  )
}

function Chat({ people }) {
  const client = useClient()
  const { status } = useConnection()
  const { conversations } = useConversations({ unread: true })
  const [selected, select] = useState(people[0])
  const unread = (id) => conversations.find(({ peer }) => peer.name === id)?.unread

  async function logOut() {
    await fetch('/logout', { method: 'POST' })
    await client.signOut()
    location.reload()
  }

  return (
    <>
      <header>
        <h1>Chat</h1>
        <small>
          {client.userId} is {status}
        </small>
        <button onClick={logOut}>Log out</button>
      </header>
      <nav>
        {people.map((person) => (
          <button key={person.id} aria-pressed={person === selected} onClick={() => select(person)}>
            {person.name} {unread(person.id) > 0 && `(${unread(person.id)})`}
          </button>
        ))}
      </nav>
      <Conversation key={selected.id} peer={direct(selected.id)} name={selected.name} />
    </>
  )
}

function Conversation({ peer, name }) {
  const client = useClient()
  const { conversation, messages, partials, pending, typing, hasOlder, loadOlder, markRead } =
    useTimeline(peer)
  useEffect(markRead, [markRead, messages])

  function submit(event) {
    event.preventDefault()
    client.enqueue(peer, event.target.elements.text.value)
    event.target.reset()
  }

  return (
    <>
      <div role="log">
        <div>
          {hasOlder && <button onClick={loadOlder}>Earlier messages</button>}
          {messages.map(({ seq, sender, text, system, deleted }) => (
            <p key={seq} className={system ? 'system' : sender === client.userId ? 'own' : ''}>
              {deleted ? 'Deleted' : text}
              {sender === client.userId && (
                <small>{seq <= conversation.readByAll ? ' ✓✓' : ' ✓'}</small>
              )}
            </p>
          ))}
          {partials.map(({ messageId, text }) => (
            <p key={messageId} className="partial">
              {text}…
            </p>
          ))}
          {pending.map(({ messageId, text, problem }) => (
            <p key={messageId} className="own">
              {text} <small>{problem ? problem.detail : 'sending'}</small>
            </p>
          ))}
          {typing.length > 0 && <small>{name} is typing…</small>}
        </div>
      </div>
      <form onSubmit={submit}>
        <input
          name="text"
          aria-label={`Message to ${name}`}
          autoComplete="off"
          required
          onInput={() => client.setTyping(peer)}
        />
        <button>Send</button>
      </form>
    </>
  )
}

function Login() {
  return (
    <form method="post" action="/login">
      <input name="email" aria-label="Email" placeholder="Email" />
      <input name="password" aria-label="Password" placeholder="Password" type="password" />
      <button>Log in</button>
    </form>
  )
}

const me = await (await fetch('/me')).json()
createRoot(document.getElementById('root')).render(
  <StrictMode>{me.userId ? <App {...me} /> : <Login />}</StrictMode>,
)
