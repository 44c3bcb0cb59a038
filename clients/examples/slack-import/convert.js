// Writes a Slack export as import lines to standard output, and a report to standard error.
// See README.md.

import { once } from 'node:events'
import { parseArgs } from 'node:util'
import { InputError } from './src/errors.js'
import { listFiles } from './src/files.js'
import { readMapping } from './src/mapping.js'
import { Report } from './src/report.js'
import { SlackExport } from './src/slack-export.js'
import { Uploader } from './src/uploader.js'
import { convertWorkspace } from './src/workspace.js'

const USAGE = `Usage: node convert.js EXPORT [OPTIONS] > slack.jsonl

Convert a Slack export, as a zip file or a directory, for \`synod import\`.

  --map FILE      Give users and channels other ids, or leave channels out
  --upload URL    Upload files to this node, with the key in SYNOD_API_KEY
  --files PATH    Look for files in this directory or zip file too
  --journal FILE  Remember the uploads here (default: slack-uploads.jsonl)`

function parseOptions() {
  try {
    const { values, positionals } = parseArgs({
      allowPositionals: true,
      options: {
        map: { type: 'string' },
        upload: { type: 'string' },
        files: { type: 'string' },
        journal: { type: 'string', default: 'slack-uploads.jsonl' },
        help: { type: 'boolean' },
      },
    })
    if (positionals.length === 1 || values.help) return { ...values, path: positionals[0] }
  } catch (error) {
    throw new InputError(`${error.message}\n\n${USAGE}`)
  }
  throw new InputError(`name one export\n\n${USAGE}`)
}

async function write(line) {
  if (!process.stdout.write(`${JSON.stringify(line)}\n`)) await once(process.stdout, 'drain')
}

async function main() {
  const { path, map, upload, files, journal, help } = parseOptions()
  if (help) return console.log(USAGE)
  const mapping = await readMapping(map)
  const source = new SlackExport(await listFiles(path), files ? await listFiles(files) : [])
  const uploader = upload && new Uploader(upload, process.env.SYNOD_API_KEY, journal)
  const report = new Report()
  for await (const line of convertWorkspace({ source, mapping, uploader, report }))
    await write(line)
  console.error(report.toString())
}

try {
  await main()
} catch (error) {
  console.error('The conversion failed:', error instanceof InputError ? error.message : error)
  process.exitCode = 1
  // If the output is piped into `synod import`, the pipe hides this program's exit code. So write
  // an invalid line, which keeps `synod import` from reporting success.
  if (!process.stdout.isTTY && error.code !== 'EPIPE') await write({ type: 'conversion failed' })
}
