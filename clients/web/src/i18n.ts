// Message catalogues. Each page has a `locales/` directory with one flat JSON file of ICU messages
// per language, and creates its `t` function once:
//
//     export const t = createTranslator(english, import.meta.glob('./locales/*.json', { import: 'default' }))
//
// English is part of the page's script. Another catalogue is fetched if the browser prefers its language.
// To add a language, add `locales/<BCP 47 tag>.json`. Keys that it lacks are shown in English.

import { IntlMessageFormat, type Formatters } from 'intl-messageformat'

export type Catalogue = Record<string, string>
/**
 * Formats a message. Numbers and dates in it (`{n, number}`, `#` and `{at, date}`) are formatted
 * for `formatLocale`.
 */
export type Translate<Key extends string> = (
  key: Key,
  values?: Record<string, string | number | boolean | Date>,
) => string
export interface Translator<Key extends string> extends Translate<Key> {
  /** The `lang` and `dir` attributes to set on the element that contains the translated texts. */
  locale: { lang: string; dir: 'ltr' | 'rtl' }
  /**
   * The locale for dates and numbers. Until `use` is called with a language, it is undefined, which
   * selects the browser's locale.
   */
  formatLocale: string | undefined
  /** Fetches the catalogue of the browser's language, unless `use` has been called. If that fails, the texts stay English. */
  useBrowserLanguage(): Promise<void>
  /**
   * Replaces the translation with `catalogue` at once. The promise resolves when the missing keys
   * have been filled in from the page's own catalogue for that language.
   *
   * `language` defaults to English. Throws a `RangeError` unless `language` is a BCP 47 tag.
   */
  use(catalogue: Catalogue, language?: string): Promise<void>
}
/** The texts of the components in `ui/`, which every page's catalogue must have. */
type SharedKey = 'ui.cancel' | 'ui.close'

const RIGHT_TO_LEFT_SCRIPTS = ['Adlm', 'Arab', 'Hebr', 'Nkoo', 'Rohg', 'Syrc', 'Thaa']
const RIGHT_TO_LEFT_LETTER = new RegExp(
  RIGHT_TO_LEFT_SCRIPTS.map((script) => `\\p{sc=${script}}`).join('|'),
  'u',
)

/** The current page's `t`, for the components in `ui/`. */
export let sharedText: Translate<SharedKey> = (key) => key

/**
 * Returns a page's `t` function.
 *
 * `files` maps paths that end in `<tag>.json` to functions that load a catalogue. `preferred` lists
 * language tags, best first.
 */
export function createTranslator<English extends Catalogue & Record<SharedKey, string>>(
  english: English,
  files: Record<string, () => Promise<Catalogue>>,
  preferred: readonly string[] = globalThis.navigator?.languages ?? [],
): Translator<keyof English & string> {
  const loaders = new Map(
    Object.entries(files).map(([path, load]) => [path.replace(/^.*\/|\.json$/g, ''), load]),
  )
  let translated: Catalogue = {}
  /**
   * Counts the calls of `use`, so that a catalogue that finishes loading late does not override a
   * later call.
   */
  let uses = 0
  const compiled = new Map<string, IntlMessageFormat>()
  /**
   * Choose plural rules by the language of each message. A message that has no translation is in
   * English, so it uses the English rules.
   */
  const formatters: Formatters = {
    getNumberFormat: (_, options) =>
      new Intl.NumberFormat(t.formatLocale, options as Intl.NumberFormatOptions),
    getDateTimeFormat: (_, options) => new Intl.DateTimeFormat(t.formatLocale, options),
    getPluralRules: (language, options) => new Intl.PluralRules(language, options),
  }

  function t(key: string, values?: Parameters<Translate<string>>[1]): string {
    try {
      let message = compiled.get(key)
      if (!message) {
        const source = translated[key] ?? english[key] ?? key
        const tag = key in translated ? t.locale.lang : 'en'
        message = new IntlMessageFormat(source, tag, undefined, { formatters, ignoreTag: true })
        compiled.set(key, message)
      }
      const isolated =
        values && isolateValues(translated[key] ?? english[key] ?? '', values, t.locale.dir)
      return [message.format(isolated)].flat().join('')
    } catch (error) {
      if (!(key in translated)) throw error
      console.error(`synod: the text "${key}" is not valid, so the English one is shown`, error)
      delete translated[key]
      compiled.delete(key)
      return t(key, values)
    }
  }
  /**
   * Loads the catalogue of the language that best matches the language tags in `tags`. Returns
   * undefined if that language is English, or if its catalogue cannot be fetched.
   */
  async function load(tags: readonly string[]) {
    const language = chooseLanguage(['en', ...loaders.keys()], tags)
    if (language === 'en') return undefined
    return loaders.get(language)!().then(
      (catalogue) => ({ language, catalogue }),
      (error: unknown) => console.warn(`synod: cannot load the texts of "${language}"`, error),
    )
  }
  function setTranslation(catalogue: Catalogue, lang: string) {
    t.locale = { lang, dir: textDirection(lang) }
    translated = { ...catalogue }
    compiled.clear()
  }
  t.locale = { lang: 'en', dir: textDirection('en') }
  t.formatLocale = undefined as string | undefined
  t.useBrowserLanguage = async () => {
    const found = await load(preferred)
    if (found && uses === 0) setTranslation(found.catalogue, found.language)
  }
  t.use = (catalogue: Catalogue, language?: string) => {
    const lang = language ?? 'en'
    setTranslation(catalogue, lang)
    // Prefer the browser's regional variant of the language. For example, if the language is `en`
    // and the browser prefers `en-GB`, dates keep the British order of day and month.
    const regional = preferred.find((tag) => tag.toLowerCase().startsWith(`${lang.toLowerCase()}-`))
    t.formatLocale = language && (regional ?? language)
    const use = ++uses
    return load([lang]).then((found) => {
      if (found && use === uses) setTranslation({ ...found.catalogue, ...catalogue }, lang)
    })
  }
  sharedText = t
  return t
}

/**
 * Wraps the values that `message` inserts in Unicode isolates, if the message or any value is
 * written from right to left.
 *
 * Without isolates, a name whose direction differs from the message's would reorder the words and
 * the punctuation around it.
 */
function isolateValues<Value>(
  message: string,
  values: Record<string, Value>,
  direction: 'ltr' | 'rtl',
) {
  const needsIsolates = (name: string, value: Value) =>
    typeof value === 'string' &&
    message.includes(`{${name}}`) &&
    (direction === 'rtl' || RIGHT_TO_LEFT_LETTER.test(value))
  return Object.fromEntries(
    Object.entries(values).map(([name, value]) => [
      name,
      needsIsolates(name, value) ? `\u2068${value}\u2069` : value,
    ]),
  )
}

/** Returns the best available tag by the lookup of RFC 4647, section 3.4, or `en`. */
function chooseLanguage(available: string[], preferred: readonly string[]): string {
  for (const tag of preferred) {
    for (const subtags = tag.toLowerCase().split('-'); subtags.length > 0; subtags.pop()) {
      const found = available.find((one) => one.toLowerCase() === subtags.join('-'))
      if (found) return found
    }
  }
  return 'en'
}

/** Returns the direction in which a language is written. */
export function textDirection(language: string): 'ltr' | 'rtl' {
  return RIGHT_TO_LEFT_SCRIPTS.includes(new Intl.Locale(language).maximize().script ?? '')
    ? 'rtl'
    : 'ltr'
}
