// Detection of http(s) links in text.

/** Characters that end a link. Punctuation outside ASCII does, since a space need not follow it. */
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

/** Returns the host that a link opens, unless its `text` already starts with that host as the browser spells it. */
export function hiddenHost(text: string, href: string): string | undefined {
  const { origin, host } = new URL(href)
  return text.toLowerCase().startsWith(origin) && /^$|[/?#]/.test(text.charAt(origin.length))
    ? undefined
    : host
}
