// Describes how each replicated setting is shown and edited. The console does not check a value's
// bounds, because the cluster does.

import type { Schemas } from './api'
import { formatDuration, formatSize, SIZE_UNITS, t, TIME_UNITS } from './text'

export type SettingName = keyof Schemas['ClusterSettings']
export type Choice = boolean | Schemas['Policy']
export type SettingValue = Choice | number | string

/**
 * A setting has either `choices` or `units`, or neither if it is free text. `erases` means that
 * changing it can delete data permanently.
 */
interface Setting {
  choices?: Choice[]
  units?: typeof TIME_UNITS | typeof SIZE_UNITS
  erases?: true
}

const SWITCH = { choices: [true, false] }

export const SETTINGS: Record<SettingName, Setting> = {
  open_registration: SWITCH,
  user_search: SWITCH,
  push_content: SWITCH,
  link_previews: SWITCH,
  start_direct: { choices: ['anyone', 'contacts', 'backend'] },
  create_group: { choices: ['anyone', 'backend'] },
  set_profile: { choices: ['anyone', 'backend'] },
  start_encryption: { choices: ['anyone', 'nobody'] },
  set_retention: { choices: ['anyone', 'backend'] },
  storage_quota_bytes: { units: SIZE_UNITS },
  message_retention: { units: TIME_UNITS, erases: true },
  event_retention: { units: TIME_UNITS, erases: true },
  audit_retention: { units: TIME_UNITS, erases: true },
  access_token_ttl: { units: TIME_UNITS },
  refresh_token_ttl: { units: TIME_UNITS },
  repair_after: { units: TIME_UNITS },
  rebalance: SWITCH,
  leader_zone: {},
  shard_split_bytes: { units: SIZE_UNITS },
  upgrade_automatic: SWITCH,
}

export function formatSetting(name: SettingName, value: SettingValue): string {
  if (SETTINGS[name].choices) return t(`choice.${value as Choice}`)
  if (typeof value !== 'number') return String(value) || t('choice.false')
  if (value === 0) return t('choice.false')
  return SETTINGS[name].units === SIZE_UNITS ? formatSize(value) : formatDuration(value)
}
