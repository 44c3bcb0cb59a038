// Invitation links. The token is in the URL fragment, which browsers send neither to a server nor as a referrer.

export function invitationLink(token: string): string {
  return `${location.origin}${location.pathname}#invite=${token}`
}

/** Returns what follows `#invite=` in a link or a fragment, which may be malformed; empty if there is no invitation. */
export function invitationToken(link: string): string {
  return /#invite=(.+)$/.exec(link.trim())?.[1] ?? ''
}
