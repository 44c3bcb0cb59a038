// Uploads each file in the name of the user who sent it, because a message can attach only files
// that its sender may read.

import { appendFileSync, readFileSync } from 'node:fs'
import { posix } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { InputError } from './errors.js'

const RETRY_PERIOD_MS = 120_000
/**
 * The problem codes that concern only one file or one user. An upload that is refused with one of
 * these codes does not stop the conversion, but any other problem does.
 */
const REFUSALS = new Set([
  'too_large',
  'quota_exceeded',
  'unsupported_media_type',
  'suspended',
  'user_deleted',
])

/** Returns the URIs of earlier uploads by key, and creates the journal if it is missing. */
function readJournal(path) {
  try {
    const lines = readFileSync(path, { encoding: 'utf8', flag: 'a+' }).split('\n')
    return new Map(lines.filter(Boolean).map((line) => JSON.parse(line)))
  } catch (error) {
    throw new InputError(`cannot read ${path}: ${error.message}. Repair it, or change --journal`)
  }
}

export class Uploader {
  #createdUsers = new Set()
  #url
  #apiKey
  #journal
  #uris

  /**
   * `journal` is a file that records the URI of each upload. A later run reuses those URIs, and so
   * writes the same import lines.
   */
  constructor(url, apiKey, journal) {
    if (!apiKey)
      throw new InputError('set SYNOD_API_KEY to a key with the scopes users and messages')
    this.#url = url.replace(/\/$/, '')
    this.#apiKey = apiKey
    this.#journal = journal
    this.#uris = readJournal(journal)
  }

  /**
   * Uploads `content`, which is the data of the Slack file `file`. Returns `{ uri }`, or `{ refusal
   * }` with the problem's code if the cluster refuses the file.
   */
  async upload(file, content, sender) {
    await this.#createUser(sender)
    const key = `${sender.userId} ${file.id}`
    const known = this.#uris.get(key)
    if (known && !(await this.#isGone(known, sender))) return { uri: known }

    const name = encodeURIComponent((file.name || posix.basename(content.path)).toWellFormed())
    // Send a `multipart/*` or malformed type as `application/octet-stream`. The cluster would parse
    // a multipart body into its parts, instead of storing it as it is.
    const hasType = /^(?!multipart\/)[\w.+-]+\/[\w.+-]+$/i.test(file.mimetype)
    const headers = {
      'synod-user': sender.userId,
      'content-length': content.size,
      'content-type': hasType ? file.mimetype : 'application/octet-stream',
      'content-disposition': `attachment; filename*=UTF-8''${name.replaceAll("'", '%27')}`,
    }
    const { text, problem } = await this.#request('POST', '/asset', headers, content.open)
    if (REFUSALS.has(problem?.code)) return { refusal: problem.code }
    if (problem) throw new InputError(`cannot upload ${content.path}: ${problem.detail}`)
    const { uri } = JSON.parse(text)
    appendFileSync(this.#journal, `${JSON.stringify([key, uri])}\n`)
    this.#uris.set(key, uri)
    return { uri }
  }

  /**
   * Creates the user who will upload a file. A user who should be suspended is not suspended here,
   * because a suspended user cannot upload. The import suspends them later.
   */
  async #createUser({ userId, displayName }) {
    if (this.#createdUsers.has(userId)) return
    const headers = { 'content-type': 'application/x-ndjson' }
    const line = JSON.stringify({ type: 'user', userId, displayName })
    const { problem } = await this.#request('POST', '/v1/admin/import', headers, () => line)
    if (problem) throw new InputError(`cannot create the user ${userId}: ${problem.detail}`)
    this.#createdUsers.add(userId)
  }

  /**
   * Returns whether a file that was uploaded earlier is no longer available at `uri`. An upload
   * expires unless it is imported. It may also have gone to another cluster, during a rehearsal of
   * the import.
   */
  async #isGone(uri, { userId }) {
    const { problem } = await this.#request('GET', uri, {
      'synod-user': userId,
      range: 'bytes=0-0',
    })
    return ['not_found', 'asset_not_accessible'].includes(problem?.code)
  }

  /** Returns the response's `{ text }` or `{ problem }`. `openBody` is called for each attempt. */
  async #request(method, path, headers, openBody) {
    const deadline = Date.now() + RETRY_PERIOD_MS
    try {
      for (;;) {
        const response = await fetch(this.#url + path, {
          method,
          headers: { ...headers, authorization: `Bearer ${this.#apiKey}` },
          body: await openBody?.(),
          duplex: 'half',
          // To follow a redirect, `fetch` would keep the whole body in memory.
          redirect: 'error',
        })
        if (response.ok) return { text: await response.text() }
        const problem = await response.json()
        if (!problem.retryable || Date.now() > deadline) return { problem }
        await sleep(problem.retry_after_ms ?? 1_000)
      }
    } catch (error) {
      throw new InputError(
        `${method} ${this.#url}${path} failed: ${(error.cause ?? error).message}. ` +
          'Check the URL and NODE_EXTRA_CA_CERTS, and run the command again',
      )
    }
  }
}
