// Tests of the translator, and checks that every page takes its texts from its catalogue.

import { IntlMessageFormat } from 'intl-messageformat'
import { parse, type AST } from 'svelte/compiler'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { createTranslator, type Catalogue } from './i18n'

const sources = import.meta.glob<string>(['./**/*.{svelte,ts}', '!./**/*.test.ts'], {
  eager: true,
  query: '?raw',
  import: 'default',
})
const catalogues = import.meta.glob<string>('./*/locales/*.json', {
  eager: true,
  query: '?raw',
  import: 'default',
})
const TEXT_ATTRIBUTES = ['aria-label', 'aria-description', 'title', 'placeholder', 'alt', 'label']

/** Returns the literal words that a component shows, including those in `{a ? 'b' : 'c'}`. */
function literalWords(source: string): string[] {
  const shown = (value: unknown): string[] => {
    if (Array.isArray(value)) return value.flatMap(shown)
    if (typeof value !== 'object' || value === null) return []
    const node = value as AST.TemplateNode
    switch (node.type) {
      case 'Text':
        return [node.data]
      case 'Attribute':
        return TEXT_ATTRIBUTES.includes(node.name) ? shown(node.value) : []
      case 'StyleDirective':
      case 'Comment':
        return []
      case 'ExpressionTag':
        return literals(node.expression)
      default:
        return Object.values(node).flatMap(shown)
    }
  }
  const literals = (
    node: AST.ExpressionTag['expression'] | { type: 'PrivateIdentifier' },
  ): string[] => {
    switch (node.type) {
      case 'Literal':
        return typeof node.value === 'string' ? [node.value] : []
      case 'TemplateLiteral':
        return [
          ...node.quasis.map((part) => part.value.cooked ?? ''),
          ...node.expressions.flatMap(literals),
        ]
      case 'ConditionalExpression':
        return [node.consequent, node.alternate].flatMap(literals)
      case 'LogicalExpression':
        return [node.left, node.right].flatMap(literals)
      case 'BinaryExpression':
        return node.operator === '+' ? [node.left, node.right].flatMap(literals) : []
      default:
        return []
    }
  }
  return shown(parse(source, { modern: true }).fragment)
    .filter((text) => /\p{L}/u.test(text))
    .map((text) => text.trim())
}

/** Returns the names of a message's arguments. Throws if the message is malformed. */
function argumentsOf(message: string): string[] {
  const LITERAL = 0
  const names = (parts: ReturnType<IntlMessageFormat['getAst']>): string[] =>
    parts.flatMap((part) => [
      ...(part.type === LITERAL || !('value' in part) ? [] : [part.value]),
      ...Object.values('options' in part ? part.options : {}).flatMap((option) =>
        names(option.value),
      ),
    ])
  return names(new IntlMessageFormat(message, 'en', undefined, { ignoreTag: true }).getAst())
}

test('literal words are found in markup, text attributes and expressions', () => {
  const source = `<p class="a" title="one {x}">two {x === 'b' ? 'three' : t('c')} · {#if x}<img alt={x || \`four\`} />{/if}</p>`
  expect(literalWords(source)).toEqual(['one', 'two', 'three', 'four'])
})

test.each(Object.keys(sources).filter((path) => path.endsWith('.svelte')))(
  '%s has no literal words',
  (path) => {
    expect(literalWords(sources[path]!)).toEqual([])
  },
)

describe.each(Object.keys(catalogues))('%s', (path) => {
  const page = path.slice(0, path.indexOf('locales/'))
  const catalogue: Catalogue = JSON.parse(catalogues[path]!)
  const english: Catalogue = JSON.parse(catalogues[`${page}locales/en.json`]!)

  test('every key is used, literally or through a template such as `group.role.${role}`', () => {
    const code = Object.entries(sources)
      .filter(([file]) => file.startsWith(page) || file.startsWith('./ui/'))
      .map(([, text]) => text)
      .join()
    const prefixes = [...code.matchAll(/`([\w.-]+\.)\$\{/g)].map((match) => match[1]!)
    const isUsed = (key: string) =>
      code.includes(`'${key}'`) || prefixes.some((prefix) => key.startsWith(prefix))
    expect(Object.keys(catalogue).filter((key) => !isUsed(key))).toEqual([])
  })

  test('it has every key of the English catalogue', () => {
    expect(Object.keys(english).filter((key) => !(key in catalogue))).toEqual([])
  })

  test('no key is defined twice', () => {
    const keys = [...catalogues[path]!.matchAll(/^\s*"([^"]+)":/gm)].map((match) => match[1])
    expect(keys.filter((key, at) => keys.indexOf(key) !== at)).toEqual([])
  })

  test('every entry is an ICU message with no other arguments than the English one', () => {
    for (const [key, message] of Object.entries(catalogue)) {
      expect(message, key).toMatch(/\S/)
      expect(() => argumentsOf(message), key).not.toThrow()
      expect(argumentsOf(english[key] ?? ''), key).toEqual(
        expect.arrayContaining(argumentsOf(message)),
      )
    }
  })
})

describe('the translator', () => {
  const english = {
    'ui.cancel': 'Cancel',
    'ui.close': 'Close',
    files: '{count, plural, one {# file} other {# files}}',
    typing: '{kind, select, group {{name} is typing} other {typing}}',
  }
  const files = {
    './ar.json': async () => ({ 'ui.close': 'إغلاق' }),
    './pt-BR.json': async () => ({ files: '{count, plural, one {um} other {mais}}' }),
  }
  async function inBrowser(preferred: string[]) {
    const t = createTranslator(english, files, preferred)
    await t.useBrowserLanguage()
    return t
  }
  afterEach(() => {
    vi.unstubAllGlobals()
  })

  test.each([
    [['de', 'ar-EG', 'en'], 'ar', 'rtl'],
    [['en-GB', 'ar'], 'en', 'ltr'],
    [['pt-br'], 'pt-BR', 'ltr'],
    [['de'], 'en', 'ltr'],
  ])('chooses the first available language of %j', async (preferred, lang, dir) => {
    expect((await inBrowser(preferred)).locale).toEqual({ lang, dir })
  })

  test.each(['{count', '{other} files'])('reports the text %j once, and shows English', (text) => {
    const error = vi.fn()
    vi.stubGlobal('console', { error })
    const t = createTranslator(english, files, [])
    expect(t('ui.close')).toBe('Close')
    void t.use({ files: text, 'ui.close': 'Zu' }, 'de')
    expect(t('ui.close')).toBe('Zu')
    expect([1, 2].map((count) => t('files', { count }))).toEqual(['1 file', '2 files'])
    expect(error).toHaveBeenCalledOnce()
  })

  test('falls back to English per key, with the plural rules of each message', async () => {
    const t = await inBrowser(['ar'])
    expect([t('ui.close'), t('files', { count: 1234 })]).toEqual([
      'إغلاق',
      `${(1234).toLocaleString()} files`,
    ])
    expect((await inBrowser(['pt-BR']))('files', { count: 0 })).toBe('um')
  })

  test("an application's texts win over the browser's language, and the page's catalogue fills their gaps", async () => {
    const t = createTranslator(english, files, ['pt-BR'])
    await Promise.all([t.useBrowserLanguage(), t.use({ 'ui.cancel': 'لا' }, 'ar-EG')])
    expect([t.locale.lang, t('ui.cancel'), t('ui.close')]).toEqual(['ar-EG', 'لا', 'إغلاق'])
  })

  test('isolates a name that is written in the other direction, but not what a message selects by', async () => {
    const [english, arabic] = await Promise.all([inBrowser([]), inBrowser(['ar'])])
    expect(english('typing', { kind: 'group', name: 'Ann' })).toBe('Ann is typing')
    expect(english('typing', { kind: 'group', name: 'علي' })).toBe('\u2068علي\u2069 is typing')
    expect(arabic('typing', { kind: 'group', name: 'Ann' })).toBe('\u2068Ann\u2069 is typing')
  })
})
