// Detection of links in text.
//
// The library linkify-it decides whether a word without a scheme is a web or an e-mail address.
// This module decides where a link ends, because chat text needs rules for the punctuation of all
// scripts, and the library lacks them.

import { LinkifyIt } from 'linkify-it'

const linkify = new LinkifyIt()
/**
 * Matches the start of a word that may be an address. A bare domain does not count, because
 * `main.rs` and `setup.py` would then count too.
 */
const ADDRESS_START =
  /(?<![\p{sc=Latin}\p{N}@./:+%-]|[A-Za-z0-9][_'])(?:www\.(?=[^\s.])|[A-Za-z0-9][\w.+'-]{0,63}@(?=[^\s@]))/giu
/**
 * Matches a whole e-mail address. It must not contain `?`, `&` or `%`, because with those a
 * `mailto:` link could set the headers of the e-mail.
 */
const EMAIL_ADDRESS = /^[\w.+'-]+@[^@?&%#/]+\.\p{L}{2,}$/u
/** The search for the end of an address looks at no more than this many characters. */
const ADDRESS_LENGTH_MAX = 2_048

export interface Address {
  /** As it was typed. */
  text: string
  href: string
}

/** Returns the indexes at which an address such as `www.example.com` or `ann@example.com` may start. */
export function addressStarts(text: string): number[] {
  return [...text.matchAll(ADDRESS_START)].map(({ index }) => index)
}

/**
 * If `text` starts with a web or e-mail address that has no scheme, such as `www.example.com`,
 * returns that address. Its host must be valid.
 */
export function leadingAddress(text: string): Address | undefined {
  const word = leadingLink(text.slice(0, ADDRESS_LENGTH_MAX))
  const isWeb = /^www\.[^@/?#]*([/?#]|$)/i.test(word)
  const scheme = isWeb ? 'https://' : 'mailto:'
  const found = linkify.matchAtStart(scheme + word)?.raw.slice(scheme.length)
  if (!found || !(isWeb ? /^www\.[^./]+\.\p{L}{2}/iu : EMAIL_ADDRESS).test(found)) return undefined
  const address = isWeb ? word : found
  return URL.canParse(scheme + address) ? { text: address, href: scheme + address } : undefined
}

/**
 * Characters that end a link. They include punctuation outside ASCII, because such punctuation need
 * not be followed by a space.
 */
const LINK_END =
  /[\s<>"…\p{Bidi_Control}]|(?!\p{ASCII})[\p{Terminal_Punctuation}\p{Quotation_Mark}\p{Ps}\p{Pe}]/u

/** Returns the link that `text` starts with, without the sentence's punctuation and brackets. */
export function leadingLink(text: string): string {
  let end = 0
  let depth = 0
  for (let at = 0; at < text.length; at += 1) {
    const char = text.charAt(at)
    if ('([{'.includes(char)) depth += 1
    if (')]}'.includes(char)) depth -= 1
    if (depth < 0 || LINK_END.test(char)) break
    if (!".,;:!?'([{".includes(char)) end = at + 1
  }
  return text.slice(0, end)
}

/** Splits text into plain parts and http(s) links. Nothing is interpreted as markup. */
export function splitLinks(text: string): { text: string; href?: string }[] {
  const parts = []
  let done = 0
  for (const { index } of text.matchAll(/https?:\/\//gi)) {
    if (index < done) continue
    const link = leadingLink(text.slice(index))
    parts.push(
      { text: text.slice(done, index) },
      URL.canParse(link) ? { text: link, href: link } : { text: link },
    )
    done = index + link.length
  }
  return [...parts, { text: text.slice(done) }].filter((part) => part.text)
}

/**
 * Returns the host that a link really opens, if its `text` does not reveal it. Returns undefined if
 * `text` already starts with that host, spelled as the browser spells it.
 */
export function hiddenHost(text: string, href: string): string | undefined {
  const { protocol, origin, host } = new URL(href)
  // A link to an e-mail address hides nothing, because its text is always the address itself.
  if (protocol === 'mailto:') return undefined
  if (href === `https://${text}`) text = href
  return text.toLowerCase().startsWith(origin) && /^$|[/?#]/.test(text.charAt(origin.length))
    ? undefined
    : host
}
