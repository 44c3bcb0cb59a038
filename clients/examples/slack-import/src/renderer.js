// Renders what Slack shows of a message as text in the web client's Markdown.
//
// https://api.slack.com/reference/surfaces/formatting
// https://api.slack.com/reference/block-kit/blocks
// https://api.slack.com/reference/messaging/attachments

import { emoji, fromCodePoints } from './emoji.js'
import { MENTIONS_MAX, validText } from './limits.js'

const ENTITIES = { '&amp;': '&', '&lt;': '<', '&gt;': '>' }
const REFERENCE = /<((?:[@#!]|[a-z][\w+.-]*:)[^<>|]+)(?:\|([^<>]*))?>/gi
const MARKUP = new RegExp(
  [
    REFERENCE.source,
    '\\n?```(?<block>[^]+?)```\\n?',
    '`(?<code>[^`\\n]+)`',
    /https?:\/\/[^\s<>]+/.source,
    /(?<![\w*~])(?<marker>[*~])(?<marked>[^\s*~][^\n*~]*)(?<! )\k<marker>(?![\w*~])/.source,
    // Not the middle of 1:100:2.
    /(?!(?<=\d):\d+:):(?<name>[\w+'-]+(?:::skin-tone-[2-6](?:-[2-6])?)?):/.source,
    /&(?:amp|lt|gt);/.source,
  ].join('|'),
  'gi',
)
const STYLES = { code: '`', strike: '~~', italic: '_', bold: '**' }
/** The fields of Slack's blocks and block elements whose values are shown to people. */
const VISIBLE_FIELDS = new Set([
  'text',
  'title',
  'label',
  'name',
  'description',
  'alt_text',
  'author_name',
  'provider_name',
  'url',
  'title_url',
  'image_url',
  'video_url',
  'join_url',
  'initial_value',
  'initial_date',
  'initial_time',
])
/**
 * Matches the placeholder of a mention: the user's id between two Unicode noncharacters. The
 * placeholder is replaced last, because the spacing of a mention depends on the text around it.
 */
const MENTION = /\ufdd0(\w+)\ufdd1/g

export const decodeEntities = (text) => text.replace(/&(?:amp|lt|gt);/g, (it) => ENTITIES[it])

/**
 * Removes Slack's access tokens from URLs. An export's token gives access to all files of the
 * export, including the private ones.
 */
export const withoutTokens = (text) =>
  text.replace(/([?&])\w+=xox[a-z][\w.%]*-[\w%-]+(&?)/g, (_, before, after) =>
    after ? before : '',
  )

const joinLines = (lines) => lines.filter(Boolean).join('\n')
const quote = (text) => text && text.trim().replace(/^/gm, '> ')
const fence = (text) => `\`\`\`\n${text.replace(/^\n|\n$/g, '')}\n\`\`\``

/** Returns the words and emoji of a text, without the markers of its styles and lists. */
function words(text) {
  const bare = text.replace(/^[> ]*(\d+|[a-z]|[ivx]+)\. |[*_~`▪]/gm, '').toLowerCase()
  return bare.match(/[\p{L}\p{N}]+|\p{Extended_Pictographic}/gu) ?? []
}

/**
 * Returns `text` if it has a word that is not in `shown`, and otherwise an empty string. This
 * avoids duplicates, because a Slack message often has the same text in several fields.
 */
function unlessRepeated(text, shown) {
  if (!shown || !text) return text
  const known = new Set(words(shown))
  return words(text).every((word) => known.has(word)) ? '' : text
}

function link(url, label, isPlain) {
  if (!url || !label || decodeEntities(label) === url) return url || label || ''
  // Slack adds the scheme to an address that was typed without one.
  if (url.replace(/^\w+:(\/\/)?/, '') === label) return label
  const fitsMarkdown =
    /^https?:\/\/[^\s()]*[\w/=]$/.test(url) && /^[^[\]\n\ufdd0]{1,200}$/.test(label)
  return fitsMarkdown && !isPlain ? `[${label}](${url})` : `${label} (${url})`
}

function styled(text, style) {
  let result = text
  for (const [name, marker] of Object.entries(STYLES))
    if (style?.[name]) result = result.replace(/\S(.*\S)?/g, (line) => marker + line + marker)
  return result
}

/** Returns the name that clients show for a linked file: the last segment of its path. */
function linkedName(uri) {
  try {
    return decodeURIComponent(new URL(uri).pathname.split('/').at(-1))
  } catch {
    return undefined
  }
}

/** Renders one message. */
export class Renderer {
  /** The ids of the users whom the text mentions. */
  mentions = new Set()
  /** The names of the workspace's custom emoji that occur in the message's rich text. */
  customEmoji = new Set()
  /**
   * The number of files in the messages that this message quotes. These files stay with the quoted
   * messages, and this message only links to them.
   */
  quotedFiles = 0
  /**
   * Display names of user groups and of foreign channels. A message's rich text has only their ids,
   * so the names are taken from its `text` field.
   */
  #labels = new Map()
  #users
  #channelNames
  #isSystem

  /**
   * `isSystem` says whether this renders a system message. Clients show the text of a system
   * message unchanged, so its mentions are written as plain names.
   */
  constructor({ users, channelNames }, isSystem) {
    this.#users = users
    this.#channelNames = channelNames
    this.#isSystem = isSystem
  }

  /**
   * Returns the text of a Slack message, converted for Synod. `files` are Slack's records of the
   * message's files, to which the importer has added the fields `uri` and `isAttached`.
   */
  render(message, files) {
    let text = this.#body(message)
    for (const extra of [
      message.comment?.comment,
      message.topic,
      message.purpose,
      message.room?.name,
    ])
      text = joinLines([text, unlessRepeated(this.#markup(extra), text)])
    for (const attachment of message.attachments ?? []) {
      const content = this.#attachment(attachment)
      text = joinLines([text, this.#markup(attachment.pretext), text ? quote(content) : content])
    }
    for (const file of files) text = joinLines([text, this.#file(file, text)])
    return validText(withoutTokens(this.#resolveMentions(text)))
  }

  /**
   * Renders a message's body. If the message has `blocks`, its `text` is either a copy of their
   * content or the text for a notification. So `text` is shown only if it does not repeat the
   * blocks.
   */
  #body({ text, blocks }) {
    const copy = this.#markup(text)
    const shown = this.#block(blocks)
    return joinLines([unlessRepeated(copy, shown), shown])
  }

  /** Converts mrkdwn, in one pass so that nothing is decoded twice. */
  #markup(value) {
    return String(value ?? '').replace(MARKUP, (match, target, label, ...rest) => {
      const [at, text, { block, code, marker, marked, name }] = rest.slice(-3)
      if (target) return this.#reference(target, label)
      if (code) return `\`${this.#code(code)}\``
      if (marker) return marker.repeat(2) + this.#markup(marked) + marker.repeat(2)
      if (name) return emoji(name) ?? match
      if (!block) return decodeEntities(match)
      const before = at > 0 ? '\n' : ''
      const after = at + match.length < text.length ? '\n' : ''
      return before + fence(this.#code(block)) + after
    })
  }

  #code(text) {
    const pattern = new RegExp(`${REFERENCE.source}|&\\w+;`, 'gi')
    return text.replace(pattern, (match, target, label) =>
      target ? this.#reference(target, label, true) : decodeEntities(match),
    )
  }

  /** Renders `<target|label>`. */
  #reference(target, rawLabel, isPlain = this.#isSystem) {
    const label = rawLabel && (isPlain ? decodeEntities(rawLabel) : this.#markup(rawLabel))
    if (!/^[@#!]/.test(target)) return link(decodeEntities(target), label, isPlain)
    if (label) this.#labels.set(target, label)
    const name = this.#labels.get(target)
    const id = target.slice(1)
    if (target[0] === '#') return `#${name ?? this.#channelNames.get(id) ?? id}`
    if (id.startsWith('date^')) {
      const [, seconds, , url] = decodeEntities(id).split('^')
      return link(url, name ?? new Date(seconds * 1000).toUTCString(), isPlain)
    }
    if (!/^@[UWB][A-Z0-9]+$/.test(target)) return `@${(name ?? id).replace(/^@|^subteam\^/, '')}`
    const { displayName } = this.#users.get(id, name)
    return isPlain ? `@${displayName}` : `\ufdd0${id}\ufdd1`
  }

  /**
   * Replaces each mention with `@id`, and adds the id to `mentions`. Beyond `MENTIONS_MAX` users,
   * it writes the display name instead.
   *
   * Clients show `@id` as a name only if the message lists the id and `@id` is not part of a longer
   * word. A space is therefore inserted where the mention would touch a word.
   */
  #resolveMentions(text) {
    return text.replace(MENTION, (match, id, at) => {
      const { userId, displayName } = this.#users.get(id)
      if (this.mentions.size < MENTIONS_MAX) this.mentions.add(userId)
      if (!this.mentions.has(userId)) return `@${displayName}`
      const before = /[a-z0-9@/]/i.test(text.charAt(at - 1)) ? ' ' : ''
      const after = /^[._\-=+/|@]*[a-z0-9\ufdd0]/i.test(text.slice(at + match.length)) ? ' ' : ''
      return `${before}@${userId}${after}`
    })
  }

  /** Renders a block, an element, or a list of them. */
  #block(node) {
    if (!node || typeof node !== 'object') return ''
    if (Array.isArray(node)) return joinLines(node.map((child) => this.#block(child)))
    switch (node.type) {
      case 'rich_text_section':
        return this.#spans(node).replace(/\n$/, '')
      case 'rich_text_quote':
        return quote(this.#spans(node))
      case 'rich_text_preformatted':
        return fence(this.#spans(node, true))
      case 'rich_text_list':
        return this.#list(node)
      case 'overflow':
        return '' // A closed menu of an app's commands.
      case 'header':
        return styled(this.#fields(node), { bold: true })
      case 'table':
        return joinLines(
          (node.rows ?? []).map((row) => row.map((cell) => this.#block(cell)).join(' | ')),
        )
      case 'button': {
        const label = this.#fields({ text: node.text })
        return node.url ? link(node.url, label) : `[${label}]`
      }
      default:
        return this.#fields(node)
    }
  }

  /** Finds the text of any other block, also of a type that Slack adds later. */
  #fields(node) {
    // A confirmation dialog is not part of the message.
    const { confirm, ...fields } = node
    const render = ([name, value]) =>
      typeof value !== 'object' && VISIBLE_FIELDS.has(name)
        ? this.#markup(value)
        : this.#block(value)
    return joinLines(Object.entries(fields).map(render))
  }

  #list({ elements = [], style, indent = 0, offset = 0 }) {
    const marker = (at) => (style === 'ordered' ? `${offset + at + 1}.` : '•')
    return joinLines(
      elements.map((item, at) => `${'  '.repeat(indent)}${marker(at)} ${this.#block(item)}`),
    )
  }

  #spans({ elements = [] }, isCode = false) {
    const isPlain = isCode || this.#isSystem
    const render = (span) =>
      styled(this.#span(span, isPlain || Boolean(span.style?.code)), isPlain ? {} : span.style)
    return elements.map(render).join('')
  }

  #span(span, isPlain) {
    switch (span.type) {
      case 'text':
        return span.text ?? ''
      case 'link':
        // When Slack converted old messages to its block format, it escaped their URLs. Undo that
        // escaping.
        return link(decodeEntities(span.url ?? ''), span.text, isPlain)
      case 'emoji':
        return this.#emoji(span)
      case 'user':
        return this.#reference(`@${span.user_id}`, '', isPlain)
      case 'channel':
        return this.#reference(`#${span.channel_id}`)
      case 'usergroup':
        return this.#reference(`!subteam^${span.usergroup_id}`)
      case 'broadcast':
        return `@${span.range}`
      case 'date':
        return link(span.url, this.#reference(`!date^${span.timestamp}`, span.fallback), isPlain)
      case 'color':
        return span.value
      default:
        return this.#fields(span)
    }
  }

  #emoji({ name, skin_tone: tone, unicode }) {
    const found = emoji(tone ? `${name}::skin-tone-${tone}` : name)
    if (found || unicode) return found ?? fromCodePoints(unicode)
    this.customEmoji.add(name)
    return `:${name}:`
  }

  /** Renders a bot's attachment, the preview of a link, or a shared message. */
  #attachment(attachment) {
    this.quotedFiles += attachment.files?.length ?? 0
    const field = (name) => this.#markup(attachment[name])
    const origins = new Set(['service_name', 'author_name', 'author_subname'].map(field))
    const blocks = attachment.blocks ?? attachment.message_blocks?.map((it) => it.message?.blocks)
    const content = joinLines([
      link(attachment.title_link, field('title')),
      this.#body({ text: attachment.text, blocks }),
      ...(attachment.fields ?? []).map(({ title, value }) =>
        [this.#markup(title), this.#markup(value)].filter(Boolean).join(': '),
      ),
      ...(attachment.attachments ?? []).map((inner) => this.#attachment(inner)),
      ...(attachment.files ?? []).flatMap((file) => [this.#file(file, ''), file.url_private]),
    ])
    const shown = joinLines([
      [...origins].filter(Boolean).join(' · '),
      content,
      attachment.image_url && link(attachment.image_url, 'Image'),
      this.#block(attachment.actions),
      field('footer'),
    ])
    // `fallback` is the attachment's plain-text version. For a link or message preview, it is made
    // from the content and adds nothing, so leave it out. A bot writes its own fallback, so keep
    // that unless it repeats what is shown.
    if (content && (attachment.from_url || attachment.is_msg_unfurl)) return shown
    return joinLines([unlessRepeated(field('fallback'), `${field('pretext')} ${shown}`), shown])
  }

  #file(file, shown) {
    const name = file.name || file.title || (file.mode === 'tombstone' ? 'deleted' : 'not exported')
    // The text content, if the file is an e-mail, a snippet, a post or a recording.
    const content = file.plain_text || file.preview || file.transcription?.preview?.content
    const captions = new Set([
      file.title,
      file.subject,
      file.alt_txt,
      file.initial_comment?.comment,
    ])
    const known = `${shown} ${name} ${name.replaceAll('_', ' ')}`
    return joinLines([
      !file.isAttached && linkedName(file.uri) !== name && `[File: ${name}]`,
      ...(file.from ?? []).map(({ original, address }) => `From: ${original ?? address}`),
      ...[...captions].map((caption) => unlessRepeated(this.#markup(caption), known)),
      content && fence(content),
    ])
  }
}
