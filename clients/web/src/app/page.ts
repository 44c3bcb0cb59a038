// Runs the chat as a standalone page. The URL fragment names the open conversation, so that the
// browser's back button works.

import { isValidId, type Client, type Peer } from '@synod/sdk'
import { Chat } from './chat.svelte'
import { invitationToken } from './invitations/link'
import { Notifications } from './notifications/notifications.svelte'

export function createPageChat(client: Client): Chat {
  const chat = new Chat(client, {
    kind: 'page',
    preferencesKey: 'synod preferences',
    invitationUrl: `${location.origin}${location.pathname}`,
    linkTo,
    mayTakeFocus: () => true,
    navigate(peer, { replace }) {
      if (replace) location.replace(peer ? linkTo(peer) : '#')
      else location.hash = peer ? linkTo(peer) : ''
      followUrl()
    },
  })
  function followUrl() {
    chat.invitation = invitationToken(location.hash)
    chat.current.select(parsePeer(location.hash))
  }
  chat.notifications = new Notifications(chat)
  addEventListener('hashchange', followUrl)
  followUrl()
  return chat
}

function linkTo({ kind, name }: Peer): string {
  return `#${kind === 'group' ? '+' : '@'}${encodeURIComponent(name)}`
}

/** Parses the peer from the URL fragment, which may be hand-typed and invalid. */
function parsePeer(hash: string): Peer | undefined {
  const [, sign, encoded = ''] = /^#([@+])(.+)$/.exec(hash) ?? []
  try {
    const name = decodeURIComponent(encoded)
    return isValidId(name) ? { kind: sign === '+' ? 'group' : 'direct', name } : undefined
  } catch {
    return undefined
  }
}
