// The application's texts. All elements of a page share them.

import type * as api from '../../../elements/index'
import { isTextKey, t } from '../i18n'

let version = $state(0)
let current = ''

/** Changes whenever the texts do. Reactive. */
export const textsVersion = (): number => version

/**
 * Signals that the texts have changed, after a language's catalogue has loaded. English needs no
 * catalogue, so nothing is signalled for it.
 */
function onLoaded(): void {
  if (!/^en\b/i.test(t.locale.lang)) version += 1
}

/** Shows the texts in the browser's language, until the application sets its own. */
export function useBrowserLanguage(): void {
  void t.useBrowserLanguage().then(onLoaded)
}

export const setTexts: typeof api.setTexts = (texts, language) => {
  const wanted = JSON.stringify([texts, language])
  if (wanted === current) return
  void t.use(texts, language).then(onLoaded)
  current = wanted
  version += 1
  const unknown = Object.keys(texts).filter((key) => !isTextKey(key))
  if (unknown.length > 0)
    console.error(`synod: these keys are not in @synod/elements/en.json: ${unknown.join(', ')}`)
}
