// The console's message catalogue, and its formats for numbers and times.

import { createTranslator, type Catalogue } from '../i18n'
import english from './locales/en.json'

export const t = createTranslator(
  english,
  import.meta.glob<Catalogue>(['./locales/*.json', '!./locales/en.json'], { import: 'default' }),
)

export const TIME_UNITS = { second: 1, minute: 60, hour: 3_600, day: 86_400 }
export const SIZE_UNITS = { byte: 1, kibibyte: 2 ** 10, mebibyte: 2 ** 20, gibibyte: 2 ** 30 }

const numbers = new Intl.NumberFormat(undefined, { maximumFractionDigits: 1 })
const fractions = new Intl.NumberFormat(undefined, { maximumFractionDigits: 2 })
const times = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'medium' })
const clockTimes = new Intl.DateTimeFormat(undefined, { timeStyle: 'medium' })
const lists = new Intl.ListFormat(undefined, { type: 'unit', style: 'short' })

export const formatNumber = (value: number) => (value < 1 ? fractions : numbers).format(value)
export const formatList = (items: (string | number)[]) => lists.format(items.map(String))
export const formatTime = (at: string | number) => times.format(new Date(at))
export const formatClockTime = (atMs: number) => clockTimes.format(atMs)
export const formatMilliseconds = (ms: number) => t('quantity.millisecond', { count: ms })

/**
 * Returns the largest unit whose size satisfies `fits`, or the smallest unit if none does. `units`
 * must be in ascending order.
 */
export function largestUnit<Unit extends string>(
  units: Record<Unit, number>,
  fits: (size: number) => boolean,
): Unit {
  const names = Object.keys(units) as Unit[]
  return names.findLast((name) => fits(units[name])) ?? names[0]!
}

export function formatDuration(seconds: number): string {
  const unit = largestUnit(TIME_UNITS, (size) => size <= seconds)
  return t(`quantity.${unit}`, { count: Math.round((10 * seconds) / TIME_UNITS[unit]) / 10 })
}

export function formatSize(bytes: number): string {
  const unit = largestUnit(SIZE_UNITS, (size) => size <= bytes)
  return t(`quantity.${unit}`, { count: bytes / SIZE_UNITS[unit] })
}

/** Names a Raft group; group 0 is the metadata group. */
export const groupName = (group: number) =>
  group === 0 ? t('shard.metadata') : t('shard.name', { group })
export const nodeName = (node: number) => t('node.name', { node })
