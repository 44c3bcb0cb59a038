// Gives a directory and a zip file the same interface.

import { isUtf8 } from 'node:buffer'
import { createReadStream } from 'node:fs'
import { readdir, stat } from 'node:fs/promises'
import { json } from 'node:stream/consumers'
import iconv from 'iconv-lite'
import yauzl from 'yauzl'
import { InputError } from './errors.js'

/** What macOS and version control add to a directory. */
const METADATA = /(^|\/)(__MACOSX\/|\.git\/|\.DS_Store$|\._)/

/** Slack writes names in UTF-8 without the zip format's flag for it. CP437 is that format's default. */
const decodeName = (bytes) => iconv.decode(bytes, isUtf8(bytes) ? 'utf8' : 'cp437')

async function* zipFiles(location) {
  const zip = await yauzl.openPromise(location, { autoClose: false, decodeStrings: false })
  for await (const entry of zip.eachEntry()) {
    const path = decodeName(entry.fileName).replaceAll('\\', '/')
    if (path.endsWith('/')) continue
    yield { path, size: entry.uncompressedSize, open: () => zip.openReadStreamPromise(entry) }
  }
}

/**
 * Yields the files below `directory`. `directory` is a Buffer, because the names in a badly
 * unpacked export may not be valid UTF-8.
 */
async function* directoryFiles(directory, prefix = '') {
  for (const name of await readdir(directory, 'buffer')) {
    const location = Buffer.concat([directory, Buffer.from('/'), name])
    const path = prefix + decodeName(name)
    const status = await stat(location)
    if (status.isDirectory()) yield* directoryFiles(location, `${path}/`)
    else yield { path, size: status.size, open: async () => createReadStream(location) }
  }
}

/** Lists a directory or a zip file as `{ path, size, open }`. `open` resolves with a stream of `size` bytes. */
export async function listFiles(location) {
  const files = []
  try {
    const isDirectory = (await stat(location)).isDirectory()
    const found = isDirectory ? directoryFiles(Buffer.from(location)) : zipFiles(location)
    for await (const file of found) if (!METADATA.test(file.path)) files.push(file)
  } catch (error) {
    throw new InputError(`cannot read ${location} as a directory or a zip file: ${error.message}`)
  }
  return files.sort((a, b) => (a.path < b.path ? -1 : 1))
}

/** Returns the items of a file that holds a JSON array. Slack writes some empty ones as `[""]`. */
export async function readList(file) {
  try {
    const list = await json(await file.open())
    if (!Array.isArray(list)) throw new Error('it is not a JSON array')
    return list.filter(Boolean)
  } catch (error) {
    throw new InputError(`cannot read ${file.path}: ${error.message}. Repair it, or export again`)
  }
}
