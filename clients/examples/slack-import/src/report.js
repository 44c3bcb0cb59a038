const EXAMPLES_MAX = 3

/**
 * Counts which parts of an export were kept, altered or lost. The methods that count take `what` (a
 * plural noun that names the items) and `count`. `altered` and `lost` also take an example.
 */
export class Report {
  sections = { Kept: new Map(), 'Kept in another form': new Map(), 'Not kept': new Map() }

  kept(what, count) {
    this.#add('Kept', what, count)
  }

  altered(what, count, example) {
    this.#add('Kept in another form', what, count, example)
  }

  lost(what, count, example) {
    this.#add('Not kept', what, count, example)
  }

  #add(section, what, count, example) {
    if (!(count > 0)) return
    const row = this.sections[section].get(what) ?? { count: 0, examples: new Set() }
    row.count += count
    if (example && row.examples.size < EXAMPLES_MAX) row.examples.add(example)
    this.sections[section].set(what, row)
  }

  toString() {
    const lines = []
    for (const [title, rows] of Object.entries(this.sections)) {
      lines.push(rows.size > 0 ? `${title}:` : `${title}: nothing`)
      for (const what of [...rows.keys()].sort()) {
        const { count, examples } = rows.get(what)
        const shown = examples.size > 0 ? ` (e.g. ${[...examples].join(', ')})` : ''
        lines.push(`${count.toLocaleString('en').padStart(10)} ${what}${shown}`)
      }
    }
    // Replace control characters. The examples are text from the export, which must not be able to
    // send escape sequences to the terminal.
    return lines.map((line) => line.replace(/\p{Cc}/gu, '?')).join('\n')
  }
}
