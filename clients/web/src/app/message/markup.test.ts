// Tests of message formatting. `show` writes a tree in a compact notation.

import { expect, test } from 'vitest'
import type { Inline } from './inline-markup'
import { hiddenHost } from './links'
import { excerpt, mentionedIn, parseMarkup, plainText, type Block } from './markup'
import previews from './previews.json'

function show(nodes: (Block | Inline)[]): string {
  return nodes
    .map((node) => {
      if (node.kind === 'text') return node.text
      if (node.kind === 'paragraph') return show(node.children)
      if (node.kind === 'mention') return `mention{${node.user}}`
      if (node.kind === 'link')
        return `link{${node.text === node.href ? '' : `${node.text}|`}${node.href}}`
      if (node.kind === 'rule') return 'rule{}'
      if (node.kind === 'table')
        return node.rows.map((row) => `tr{${row.map(show).join(',')}}`).join('')
      if (node.kind === 'list')
        return node.items
          .map(({ number, children }) => `li${number ?? ''}{${show(children)}}`)
          .join('')
      return `${node.kind}{${'children' in node ? show(node.children) : node.text}}`
    })
    .join('')
}

test.each([
  [
    '**bold**, *italic*, _italic_ and ~~gone~~.',
    'strong{bold}, em{italic}, em{italic} and s{gone}.',
  ],
  ['(***both***)', '(em{strong{both}})'],
  ['这是**重点**内容', '这是strong{重点}内容'],
  ['run `a *b* https://c.org`', 'run code{a *b* https://c.org}'],
  ['see\n```js\n  a *b*\n\nc\n```\nthen', 'seepre{  a *b*\n\nc}then'],
  ['```one\ntwo```', 'pre{one\ntwo}'],
  ['> a\n>\n> > *b*\nreply', 'quote{a\nquote{em{b}}}reply'],
  ['- a\n  - b\n* c\nend', 'li{ali{b}}li{c}end'],
  ['3. a\n3. b', 'li3{a}li3{b}'],
  ['1. a\n\n   ```sh\n   b\n\n\n   c\n   ```\n\n2. d', 'li1{apre{b\n\n\nc}}li2{d}'],
  ['a\n\n## The *plan*\n\nb\n\n---\n\nc', 'aheading{The em{plan}}brule{}c'],
  ['| a | b |\n|:-|-:|\n| *c* \\| d |\ne | f | g\nend', 'tr{a,b}tr{em{c} | d,}tr{e,f | g}end'],
  ['(see www.example.dev/a_b).', '(see link{www.example.dev/a_b|https://www.example.dev/a_b}).'],
  [
    '**WWW.a.org** _ann_b@a.org_',
    'strong{link{WWW.a.org|https://WWW.a.org}} em{link{ann_b@a.org|mailto:ann_b@a.org}}',
  ],
  [
    '请看www.a.org。或ann@a.org，谢谢',
    '请看link{www.a.org|https://www.a.org}。或link{ann@a.org|mailto:ann@a.org}，谢谢',
  ],
  [
    'main.rs awww.so cute www.a root@host a@1.2 `a@b.org`',
    'main.rs awww.so cute www.a root@host a@1.2 code{a@b.org}',
  ],
  ['www.a.org?bcc=b@c.org', 'link{www.a.org?bcc=b@c.org|https://www.a.org?bcc=b@c.org}'],
  ['a%0Abcc%3Ab@c.org', 'a%0Abcc%3Ab@c.org'],
  ["ann.o'neil@a.org", "link{ann.o'neil@a.org|mailto:ann.o'neil@a.org}"],
  ['https://www.a.org/b@c.org', 'link{https://www.a.org/b@c.org}'],
  ['www.bank.com@evil.org', 'link{www.bank.com@evil.org|mailto:www.bank.com@evil.org}'],
  ['**https://a.org/_b_/c**.', 'strong{link{https://a.org/_b_/c}}.'],
  ['https://a.org/*b*_', 'link{https://a.org/*b*_}'],
  ['[the \u202e  docs](https://a.org/b_(c))!', 'link{the docs|https://a.org/b_(c)}!'],
  ['![alt](https://a.org/b.png)', '!link{alt|https://a.org/b.png}'],
  ['[a](https://b.org c)', '[a](link{https://b.org} c)'],
  [
    '**@_al_**, @nobody `@_al_` https://a.org/@_al_',
    'strong{mention{_al_}}, @nobody code{@_al_} link{https://a.org/@_al_}',
  ],
])('%j is formatted', (text, expected) => {
  expect(show(parseMarkup(text, ['_al_']))).toBe(expected)
})

test.each([
  'snake_case_name and __init__',
  '2*3*4',
  '2 * 3 * 4',
  'x**2 + y**2',
  '(a+b)*(c+d)*(e)',
  'rm *.rs *.ts src/**/*.js',
  '~/a and ~/b, ~5~',
  '1.',
  '1. Mai',
  '- me',
  '-1\n-2',
  '2024. A year\n2025. Another',
  '    indented\n\tlines  \n\n\n  stay',
  '\n',
  'title\n---\n===',
  '#1, #hash\n####### seven\n#',
  'a | b\nc | d',
  '***',
  '>_<',
  '>',
  '>5',
  '<b>x</b> &amp; <script>',
  '¯\\_(ツ)_/¯',
  'C:\\dir\\*.txt \\\\host',
  '(*_*) -_- ^_^ -_-',
  '*a\nb*',
  'it`s\nthat`s',
  '```\nunclosed',
  '```\n```',
  '[a](javascript:alert(1))',
  '[a](data:text/html,b)',
  '[a](//b.org)',
  '[a]: b',
  '| a |\n|---|',
])('%j stays as typed', (text) => {
  expect(parseMarkup(text)).toEqual([{ kind: 'paragraph', children: [{ kind: 'text', text }] }])
})

test.each([
  ['https://a.org/b', 'https://a.org/b', undefined],
  ['HTTPS://A.org', 'HTTPS://A.org', undefined],
  ['docs', 'https://a.org/b', 'a.org'],
  ['https://bank.org', 'https://evil.org', 'evil.org'],
  ['https://evil.org.bank.org', 'https://evil.org', 'evil.org'],
  ['https://bank.org@evil.org/', 'https://bank.org@evil.org/', 'evil.org'],
  ['https://аpple.com', 'https://аpple.com', 'xn--pple-43d.com'],
])('the link %s to %s also shows the host %s', (text, href, host) => {
  expect(hiddenHost(text, href)).toBe(host)
})

test.each(
  [
    '> ',
    '- ',
    '- a\n',
    '> a\nb\n',
    '*a* ',
    '*a\n',
    '[',
    '`',
    '@_al_ ',
    '```a\n',
    '```\na\n```\n',
    'http://a ',
    '[a](http://',
    '\n',
    '*a _a ',
    '# a\n',
    '\n---\n',
    '|-|-|\n',
    '|',
    '- a\n  ```\n',
  ]
    .map((unit) => unit.repeat(65_000 / unit.length) + 'a')
    .concat(`${'*a '.repeat(400)}${'a* '.repeat(400)}`),
)('pathological text %# gives a small, shallow tree', (text) => {
  let count = 0
  let deepest = 0
  const visit = (node: object, depth: number) => {
    count += 1
    deepest = Math.max(deepest, depth)
    for (const child of Object.values(node).filter(Array.isArray).flat()) visit(child, depth + 1)
  }
  for (const block of parseMarkup(text, ['_al_'])) visit(block, 1)
  expect(count).toBeLessThan(3_000)
  expect(deepest).toBeLessThan(13)
})

test('a preview has no markup, and shows the target of a link', () => {
  expect(
    plainText({ text: '**a** `b` [c](https://d.org)\n- e\n- f\n```\ng\n```' }, { nameOf: String }),
  ).toBe('a b c (d.org)\n• e\n• f\ng')
})

test.each([
  ['[bank.com](https://bank.com@evil.com)', 'bank.com (evil.com)'],
  ['https://\u0430pple.com', 'https://\u0430pple.com (xn--pple-43d.com)'],
  ['https://d.org/e', 'https://d.org/e'],
])('the preview of %s names the host that it opens', (text, preview) => {
  expect(plainText({ text }, { nameOf: String })).toBe(preview)
})

// Each case has a text, followed by its preview if the preview differs. The tests of the server's
// push notifications use the same cases.
test.each(previews)('the preview of %j is that of a push notification', (...texts) => {
  const message = { text: texts[0]!, mentions: ['_al_', 'u1', 'u1.b'] }
  expect(plainText(message, { nameOf: () => '*Ann*' })).toBe(texts.at(-1))
})

test('a streamed answer is shown whole, unless it has much text that may be slow to lay out', () => {
  const english = 'A sentence. '.repeat(5_000)
  expect(excerpt(english).length).toBeLessThanOrEqual(1_500)
  expect(excerpt(english, { isStreamed: true })).toBe(english)
  expect(excerpt('aא'.repeat(21_000), { isStreamed: true }).length).toBeLessThanOrEqual(24_000)
})

test('members are mentioned in any block, but not in code', () => {
  expect(mentionedIn('@a `@b` @x\n> *@c*\n- @d\n- @a', ['a', 'b', 'c', 'd'])).toEqual([
    'a',
    'c',
    'd',
  ])
})

test.each(['aא', 'aא\n', '*aא* ', '漢'])(
  'a long text of %j has short paragraphs and a short preview',
  (unit) => {
    const text = unit.repeat(10_000)
    const lengthOf = (node: object): number =>
      'text' in node
        ? String(node.text).length
        : (node as { children: object[] }).children.reduce((sum, child) => sum + lengthOf(child), 0)
    expect(Math.max(...parseMarkup(text).map(lengthOf))).toBeLessThanOrEqual(1_501)
    expect(plainText({ text }, { nameOf: String }).length).toBeLessThanOrEqual(201)
  },
)

test.each([`${'\u0301'.repeat(20)}\``.repeat(4), '@a '.repeat(400)])(
  'line %# stays as typed, because formatting would make it slow to lay out',
  (text) => {
    expect(parseMarkup(text, ['a'])).toEqual([
      { kind: 'paragraph', children: [{ kind: 'text', text }] },
    ])
  },
)
