// Converts the messages of one conversation.
//
// The cluster knows a message by its sender and id, and refuses a new one that is older than the
// conversation's last. So a later export must give each old message the same sender and id again.

import { isDeepStrictEqual } from 'node:util'
import { emoji } from './emoji.js'
import { InputError } from './errors.js'
import {
  ATTACHMENTS_MAX,
  chunks,
  REACTION_BYTES_MAX,
  REACTIONS_MAX,
  splitText,
  URI_BYTES_MAX,
  validText,
} from './limits.js'
import { Renderer, withoutTokens } from './renderer.js'
import { readHistory } from './slack-export.js'
import { UNKNOWN_USER } from './users.js'

/**
 * The message subtypes that Slack does not show to anyone. Messages of all other subtypes are
 * imported.
 */
const HIDDEN = new Map([
  ['tombstone', 'messages that were deleted in Slack'],
  ['message_deleted', 'messages that were deleted in Slack'],
  ['message_changed', 'records of edits'],
])
/** The subtypes whose text Slack wrote, such as joins and changes of the topic. */
const NOTICE = /^(channel_|group_|(un)?pinned_item|bot_(add|remove|enable|disable)|reminder_add)/
const MISSING_ROOT_TEXT = '[The start of this thread is not in the export]'

const authorId = (message) => message.user || message.comment?.user || message.bot_id
const timestampOf = ({ ts }) => new Date(ts * 1000).toISOString()
const contentOf = (message) => [authorId(message), message.text]

export class MessageConverter {
  /** The `messageId` that replies refer to, by `thread_ts`. */
  #threads = new Map()
  /**
   * `#roots` has the `ts` of each message that has replies. `#deletedRoots` has those of them that
   * were deleted, and `#keptRoots` those that were converted.
   */
  #roots
  #deletedRoots = new Set()
  #keptRoots = new Set()
  #target
  #context
  #report

  /** `target` has a `label` for the report, and either a `groupId` or the `pair` of a direct conversation. */
  constructor(target, context) {
    this.#target = target
    this.#context = context
    this.#report = context.report
  }

  /** Yields the message lines for the files in `days`. */
  async *convert(days) {
    const { roots, messages } = await readHistory(days, this.#report)
    this.#roots = roots
    let simultaneous = []
    for await (const message of messages) {
      const { ts, subtype } = message
      if (simultaneous[0]?.ts !== ts) simultaneous = []
      if (HIDDEN.has(subtype)) {
        this.#report.lost(HIDDEN.get(subtype), 1)
        if (roots.has(ts)) this.#deletedRoots.add(ts)
      } else if (simultaneous.some((it) => isDeepStrictEqual(contentOf(it), contentOf(message)))) {
        this.#report.lost('second copies of messages', 1, this.#place(message))
      } else {
        const count = simultaneous.push(message)
        yield* await this.#lines(message, count > 1 ? `${ts}-${count}` : `${ts}`).catch((cause) => {
          if (!(cause instanceof TypeError)) throw cause
          throw new InputError(
            `message ${this.#place(message)} is malformed: ${cause.message}. Repair or remove it`,
          )
        })
      }
    }
  }

  #place({ ts }) {
    return `${this.#target.label} ${ts}`
  }

  async #lines(message, messageId) {
    const place = this.#place(message)
    const hasReplies = this.#roots.has(messageId)
    const rootTs = message.thread_ts && message.thread_ts !== message.ts && `${message.thread_ts}`
    const { sender, system, prefix } = this.#attribution(message, hasReplies)
    const files = []
    for (const file of message.files ?? (message.file ? [message.file] : []))
      files.push(await this.#file(file, sender, place))

    // If a reply was also sent to the channel, Slack includes a copy of the thread's root in it.
    // Quote that copy, unless the root itself was converted.
    const quoted = message.root && !this.#keptRoots.has(rootTs) ? [message.root] : []
    // A comment on a canvas includes a copy of the content that it comments on.
    const subjects = message.document_comment?.object_stubs?.flatMap((it) => it.message ?? []) ?? []
    const attachments = [...(message.attachments ?? []), ...quoted, ...subjects]
    const renderer = new Renderer(this.#context, system)
    const text = renderer.render({ ...message, attachments }, files)
    const uris = chunks(
      files.flatMap(({ uri }) => uri ?? []),
      ATTACHMENTS_MAX,
    )
    const isEmpty = !text.trim() && uris.length === 0
    const texts = splitText(prefix + (isEmpty ? `[${message.subtype ?? 'Empty message'}]` : text))
    const partCount = Math.max(texts.length, uris.length)
    const reactions = this.#reactions(message)

    this.#report.kept('messages', 1)
    if (isEmpty) this.#report.altered('messages without content: a placeholder', 1, place)
    if (partCount > 1) this.#report.altered('long messages: split', 1, place)
    if (message.edited) this.#report.altered('edited messages: not marked as edited', 1)
    this.#report.altered('files of quoted messages: linked', renderer.quotedFiles, place)
    for (const name of renderer.customEmoji) this.#report.altered('custom emoji: by name', 1, name)

    const lines = rootTs && !this.#threads.has(rootTs) ? this.#replaceRoot(message, messageId) : []
    const threadId = this.#threads.get(rootTs)
    for (let part = 0; part < partCount; part += 1) {
      const messageText = texts[part] ?? ''
      const mentions = [...renderer.mentions].filter((id) => messageText.includes(`@${id}`))
      lines.push({
        ...this.#envelope(sender, part === 0 ? messageId : `${messageId}/${part + 1}`, message),
        messageText,
        ...(threadId && threadId !== messageId && { threadId }),
        ...(uris[part] && { attachmentURI: uris[part] }),
        ...(mentions.length > 0 && { mentions }),
        ...(part === 0 && reactions.length > 0 && { reactions }),
        ...(system && { system }),
      })
    }
    if (hasReplies) {
      this.#threads.set(messageId, messageId)
      this.#keptRoots.add(messageId)
    }
    return lines
  }

  /**
   * Returns the user to import as the sender of a message by `author`.
   *
   * In Slack, an app can write into a direct conversation, but in Synod only its two users can. A
   * message by any other author is attributed to the user with the lower id.
   */
  #senderFor(author) {
    const { pair } = this.#target
    return !pair || pair.includes(author)
      ? author
      : pair.reduce((a, b) => (a.userId < b.userId ? a : b))
  }

  #envelope(sender, messageId, message) {
    const { groupId, pair } = this.#target
    const receiver = pair?.find((user) => user !== sender) ?? sender
    const address = pair ? { receiverId: receiver.userId } : { groupId }
    return {
      type: 'message',
      senderId: sender.userId,
      ...address,
      messageId,
      timestamp: timestampOf(message),
    }
  }

  /**
   * Returns the user under whose name a message is imported (`sender`), and whether it becomes a
   * system message.
   *
   * If clients would not show the real author's name, `prefix` holds that name, to be put before
   * the text. Otherwise `prefix` is empty.
   */
  #attribution(message, hasReplies) {
    // A bot can post each message under another name.
    const alias = message.bot_id || !message.user ? message.username : undefined
    const id = authorId(message) || UNKNOWN_USER
    const author = this.#context.users.get(id, message.bot_profile?.name || alias)
    const name = validText(alias || author.displayName)
    const sender = this.#senderFor(author)
    // Clients show only the text of a system message. So a message with replies, reactions or files
    // must not become a system message.
    const hasMore = hasReplies || message.reactions || message.files || message.file
    if (sender !== author) {
      const form = hasMore ? "under a member's name" : 'system messages'
      const what = `messages of third parties in direct conversations: ${form}`
      this.#report.altered(what, 1, this.#place(message))
      return { sender, system: !hasMore, prefix: `${name}: ` }
    }
    const system = NOTICE.test(message.subtype) && !hasMore && !message.attachments
    const isNamed = system ? message.text?.includes(`<@${id}`) : name === author.displayName
    return { sender, system, prefix: isNamed ? '' : `${name}: ` }
  }

  /**
   * Starts a thread for a reply whose root message is missing from the export. Returns the lines to
   * write before the reply.
   *
   * Normally this returns a placeholder for the root, with the real root's sender and id. If an
   * earlier import stored the real root, the replies thus join it. If the root's sender is unknown,
   * there is no placeholder, and this first reply becomes the root.
   */
  #replaceRoot(reply, messageId) {
    const rootTs = `${reply.thread_ts}`
    const author = reply.parent_user_id || authorId(reply.root ?? {})
    this.#report.altered(
      'threads without their first message: held together',
      1,
      this.#place(reply),
    )
    // If a thread's root was deleted, Slack names Slackbot as its author, so the real author is
    // unknown.
    const isKnown = author && author !== 'USLACKBOT' && !this.#deletedRoots.has(rootTs)
    if (!isKnown || !(Number(rootTs) < Number(reply.ts))) {
      this.#threads.set(rootTs, messageId)
      return []
    }
    this.#threads.set(rootTs, rootTs)
    const sender = this.#senderFor(this.#context.users.get(author))
    return [{ ...this.#envelope(sender, rootTs, reply), messageText: MISSING_ROOT_TEXT }]
  }

  /**
   * Uploads one of Slack's files if possible, and otherwise looks for a link to it.
   *
   * Returns Slack's record of the file with `uri` added, which is undefined if there is neither an
   * upload nor a link. `isAttached` is set if the file was uploaded.
   */
  async #file(file, sender, place) {
    const { source, uploader } = this.#context
    const content = source.content(file.id)
    let reason = content ? '--upload was not given' : 'their bytes are not at hand'
    if (content && uploader) {
      const { uri, refusal } = await uploader.upload(file, content, sender)
      if (uri) {
        this.#report.kept('files', 1)
        return { ...file, uri, isAttached: true }
      }
      reason = `the upload was refused with ${refusal}`
    }
    const uri = [file.external_url, file.url_private, file.permalink, file.url_private_download]
      .map((url) => withoutTokens(url ?? ''))
      .find((url) => /^https?:\/\//.test(url) && Buffer.byteLength(url) <= URI_BYTES_MAX)
    if (uri) this.#report.altered(`files: linked, because ${reason}`, 1, place)
    else this.#report.lost(`files that the export has no link to, and ${reason}`, 1, place)
    return { ...file, uri }
  }

  /**
   * Converts the reactions to a message. In Synod, a user can have only one reaction to a message,
   * so all of a user's emoji are joined into one reaction.
   */
  #reactions(message) {
    const place = this.#place(message)
    // Until 2018, reactions belonged to the file or the comment.
    const reactions = message.reactions ?? (message.comment ?? message.file)?.reactions ?? []
    const byUser = new Map()
    for (const { name, users = [], count } of reactions) {
      const standard = emoji(name)
      this.#report.lost('reactions whose users the export omits', count - users.length, place)
      for (const id of users) {
        const user = this.#context.users.get(id)
        if (this.#senderFor(user) !== user) {
          this.#report.lost('reactions of third parties in direct conversations', 1, place)
          continue
        }
        const { userId } = user
        const joined = (byUser.get(userId) ?? '') + (standard ?? `:${name}:`)
        const mayReact = byUser.has(userId) || byUser.size < REACTIONS_MAX
        if (!mayReact || Buffer.byteLength(joined) > REACTION_BYTES_MAX) {
          this.#report.lost("reactions beyond a message's limits", 1, place)
          continue
        }
        byUser.set(userId, joined)
        this.#report.kept('reactions', 1)
        if (!standard) this.#report.altered('custom emoji: by name', 1, name)
      }
    }
    return [...byUser].map(([userId, reaction]) => ({ userId, reaction }))
  }
}
