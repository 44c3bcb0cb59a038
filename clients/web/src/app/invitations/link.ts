// Invitation links. The token is in the URL fragment, which browsers send neither to a server nor as a referrer.

export function invitationLink(pageUrl: string, token: string): string {
  return Object.assign(new URL(pageUrl, document.baseURI), { hash: `invite=${token}` }).href
}

/**
 * Returns what follows `#invite=` in a link or a URL fragment, or an empty string if there is no
 * invitation. The returned token may be malformed.
 */
export function invitationToken(link: string): string {
  return /#invite=(.+)$/.exec(link.trim())?.[1] ?? ''
}
