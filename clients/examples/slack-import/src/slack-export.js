// The layout of an export: lists of users and conversations, and for each conversation a folder
// with one file a day. https://slack.com/help/articles/220556107

import { posix } from 'node:path'
import iconv from 'iconv-lite'
import { InputError } from './errors.js'
import { readList } from './files.js'

const USER_LISTS = ['users.json', 'org_users.json']
const CONVERSATION_LISTS = {
  public: 'channels.json',
  private: 'groups.json',
  groupDirect: 'mpims.json',
  direct: 'dms.json',
  canvasComments: 'file_conversations.json',
}
const DAY = /(^|\/)\d{4}-\d\d-\d\d\.json$/
/**
 * Extracts a file's id from its path. Download tools save a file as `ID/name` or `ID-name`. The
 * name itself may begin with the id of another file, which must not be matched.
 */
const FILE_ID = /(?:^|\/)(F[A-Z]*\d[A-Z0-9]*)(?:\/[^/]*|[-_.][^/]*)?$/
/** UTF-8, and the encodings in which unzip programs may wrongly decode a UTF-8 folder name. */
const CODE_PAGES = ['utf8', 'cp437', 'cp850', 'cp866', 'cp1252', 'latin1', 'macintosh']

/**
 * Normalizes a folder name, so that it compares equal even if a file system has changed its Unicode
 * form or replaced its reserved characters.
 */
const folderKey = (name) => name.normalize().replace(/[<>:"/\\|?*]/g, '_')

function folderKeys({ id, name }) {
  const encoded = ['NFC', 'NFD'].map((form) => Buffer.from((name || id).normalize(form)))
  const names = encoded.flatMap((bytes) => CODE_PAGES.map((page) => iconv.decode(bytes, page)))
  return new Set([id, ...names.map(folderKey)])
}

function append(lists, key, item) {
  if (!lists.has(key)) lists.set(key, [])
  lists.get(key).push(item)
}

export class SlackExport {
  /** The files of the days, by folder. */
  #folders = new Map()
  /**
   * All other files of the export, by path. A file is removed from this map once it has been used.
   */
  #unused = new Map()
  #contents = new Map()

  /** Takes two results of `listFiles`: the export, and files that were downloaded separately. */
  constructor(files, downloads = []) {
    // An export that was packed again is often inside a folder.
    const [root] = files
      .filter(({ path }) => USER_LISTS.includes(posix.basename(path)))
      .map(({ path }) => path.slice(0, path.lastIndexOf('/') + 1))
      .sort((a, b) => a.length - b.length)
    if (root === undefined)
      throw new InputError('found no users.json. Name the zip file from Slack, or its directory')
    for (const file of files) {
      const path = file.path.startsWith(root) ? file.path.slice(root.length) : `../${file.path}`
      if (DAY.test(path) && !path.startsWith('__uploads/'))
        append(this.#folders, posix.dirname(path), file)
      else this.#unused.set(path, { ...file, path })
    }
    for (const file of [...downloads, ...this.#unused.values()]) {
      const id = file.path.match(FILE_ID)?.[1]
      if (id) this.#contents.set(id, file)
    }
  }

  /**
   * Returns the list in the file at `path`, and marks the file as used. Returns an empty list if
   * the export has no such file, or if the file was already taken.
   */
  async takeList(path) {
    const file = this.#unused.get(path)
    this.#unused.delete(path)
    return file ? readList(file) : []
  }

  async #takeRecords(path) {
    const records = await this.takeList(path)
    if (records.some(({ id }) => !id || typeof id !== 'string'))
      throw new InputError(`${path} has an entry without an id. Repair it, or export again`)
    return records
  }

  async users() {
    return (await Promise.all(USER_LISTS.map((path) => this.#takeRecords(path)))).flat()
  }

  /**
   * Returns the export's `conversations` and `omittedDays`.
   *
   * Each conversation has its `kind`, and its message files in `days`. `omittedDays` has the files
   * of the folders that `folderMapping` maps to `null`. Throws if any other folder does not belong
   * to exactly one conversation.
   */
  async conversations(folderMapping) {
    const conversations = []
    const byFolder = new Map()
    for (const [kind, path] of Object.entries(CONVERSATION_LISTS)) {
      for (const record of await this.#takeRecords(path)) {
        const conversation = { ...record, members: record.members ?? [], kind, days: [] }
        conversations.push(conversation)
        for (const key of folderKeys(record)) append(byFolder, key, conversation)
      }
    }
    const omittedDays = []
    const unmatched = []
    for (const [folder, days] of this.#folders) {
      const mapped = folderMapping.get(folder)
      const matches = byFolder.get(mapped ?? folderKey(folder)) ?? []
      if (mapped === null) omittedDays.push(...days)
      else if (matches.length === 1) matches[0].days.push(...days)
      else unmatched.push(folder)
    }
    if (unmatched.length > 0) {
      const empty = conversations.filter(({ days }) => days.length === 0)
      throw new InputError(
        `cannot tell whose messages are in the folders ${JSON.stringify(unmatched)}. ` +
          'Convert the original zip file, or give each folder a channel id or null under "folders" ' +
          'in the --map file. Conversations without a folder: ' +
          JSON.stringify(Object.fromEntries(empty.map(({ id, name }) => [name ?? id, id]))),
      )
    }
    return { conversations, omittedDays }
  }

  /**
   * Returns the local file that holds the content of the Slack file `id`, or undefined if there is
   * none. Marks that file as used.
   */
  content(id) {
    const file = this.#contents.get(id)
    this.#unused.delete(file?.path)
    return file
  }

  unusedPaths() {
    return this.#unused.keys()
  }
}

const hasTime = ({ ts }) => /^\d+(\.\d+)?$/.test(ts) && ts * 1000 <= Date.now()

/**
 * Reads the files of a conversation's days. Returns `roots`, the `ts` of each message that has
 * replies, and `messages`, an async iterable in order of time.
 *
 * The messages in a file need not be sorted, and neither do the files. So each file is read twice.
 * The first pass finds the time of the file's earliest message. In the second pass, a message then
 * has to wait in memory only while an unread file starts before it.
 */
export async function readHistory(days, report) {
  const roots = new Set()
  const files = []
  for (const file of days) {
    let start = Infinity
    for (const message of await readList(file)) {
      if (hasTime(message)) start = Math.min(start, message.ts)
      else report.lost('messages whose time is missing or in the future', 1, file.path)
      if (message.thread_ts && message.thread_ts !== message.ts) roots.add(`${message.thread_ts}`)
    }
    if (start < Infinity) files.push({ file, start })
  }
  files.sort((a, b) => a.start - b.start)

  async function* messages() {
    let waiting = []
    for (const [index, { file }] of files.entries()) {
      waiting = waiting.concat((await readList(file)).filter(hasTime)).sort((a, b) => a.ts - b.ts)
      const nextStart = files[index + 1]?.start ?? Infinity
      yield* waiting.splice(0, waiting.findLastIndex(({ ts }) => ts < nextStart) + 1)
    }
  }
  return { roots, messages: messages() }
}
