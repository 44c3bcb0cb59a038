// The parts of the interface that an application can switch off, with the elements' attribute
// `hide`.
//
// `elements/index.d.ts` describes each feature. Some features correspond to a capability. Those are
// also hidden wherever the cluster would refuse the action; see `Access.can`.

import type * as api from '../../elements/index'

export type Feature = api.Feature

/**
 * All feature names. This is a record rather than an array, so that the compiler notices a missing
 * name.
 */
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

/**
 * Parses a list of feature names that are separated by spaces or commas. An unknown name is logged
 * and otherwise ignored.
 */
export function parseFeatures(text: string): Feature[] {
  const names = text.split(/[\s,]+/).filter(Boolean)
  const unknown = names.filter((name) => !Object.hasOwn(FEATURES, name))
  if (unknown.length > 0)
    console.error(
      `synod: "hide" has the unknown name ${unknown.join(', ')}. Use ${Object.keys(FEATURES).join(', ')}.`,
    )
  return names.filter((name): name is Feature => !unknown.includes(name))
}
