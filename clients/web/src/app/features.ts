// The parts of the interface that an application can switch off, with the elements' attribute `hide`.
// `elements/index.d.ts` describes each. Those that are also capabilities are hidden wherever the
// cluster would refuse them; see `Access.can`.

import type * as api from '../../elements/index'

export type Feature = api.Feature

/** As a record, so that the compiler notices a name that is missing. */
const FEATURES: Record<Feature, true> = {
  post: true,
  attach: true,
  voice: true,
  emoji: true,
  mention_all: true,
  'link-preview': true,
  react: true,
  copy: true,
  pin: true,
  reply: true,
  thread: true,
  forward: true,
  edit: true,
  delete: true,
  report: true,
  receipts: true,
  moderate: true,
  invite: true,
  remove: true,
  update: true,
  retention: true,
  encrypt: true,
  leave: true,
  destroy: true,
  block: true,
  header: true,
  details: true,
  notices: true,
  'member-notices': true,
  'new-conversation': true,
  search: true,
  filters: true,
  settings: true,
}

/** Parses names that spaces or commas separate. A misspelt one is logged, and hides nothing. */
export function parseFeatures(text: string): Feature[] {
  const names = text.split(/[\s,]+/).filter(Boolean)
  const unknown = names.filter((name) => !Object.hasOwn(FEATURES, name))
  if (unknown.length > 0)
    console.error(
      `synod: "hide" has the unknown name ${unknown.join(', ')}. Use ${Object.keys(FEATURES).join(', ')}.`,
    )
  return names.filter((name): name is Feature => !unknown.includes(name))
}
