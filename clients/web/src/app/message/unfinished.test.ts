// Tests that a streamed answer shows no raw markup, at whichever point its text is cut off.

import { expect, test } from 'vitest'
import { parseMarkup } from './markup'
import { completeMarkup } from './unfinished'

const ANSWER = `## The **plan**

Use \`map\` with *care*, and read [the docs](https://a.org/b).

| Step | Time |
| --- | --: |
| One | **2 min** |

\`\`\`js
const a = b

return a
\`\`\`

1. First
2. Second
   \`\`\`sh
   ls
   \`\`\`

Done, ~~or not~~.`

test('no prefix of an answer shows a marker', () => {
  for (let length = 0; length <= ANSWER.length; length += 1) {
    const tree = parseMarkup(completeMarkup(ANSWER.slice(0, length)))
    const shown = [...JSON.stringify(tree).matchAll(/"text":"([^"]*)"/g)].map(([, text]) => text)
    expect(shown.join(' '), ANSWER.slice(0, length)).not.toMatch(/[#*`|~[\]]/)
  }
})

test('a finished answer is not changed', () => {
  expect(completeMarkup(ANSWER)).toBe(ANSWER)
  expect(completeMarkup('2 * 3 is six')).toBe('2 * 3 is six')
})
