// Formatting of times, sizes, problems and messages for display.

import {
  assetId,
  limitGraphemes,
  mediaInfo,
  type Attachment,
  type Message,
  type Problem,
  type Presence,
} from '@synod/sdk'
import { safeFileName } from '../ui/download'
import { isTextKey, t } from './i18n'
import type { UserNames } from './message/markup'
import { previewText } from './message/preview-text'
import type { UnreadCount } from './sidebar/inbox'

/**
 * Returns a function that gives a formatter for the current language of the texts. The formatter is
 * cached, because creating one is slow.
 */
function localized<Format>(create: (locale: string | undefined) => Format): () => Format {
  let kept: { locale: string | undefined; format: Format } | undefined
  return () => {
    if (!kept || kept.locale !== t.formatLocale)
      kept = { locale: t.formatLocale, format: create(t.formatLocale) }
    return kept.format
  }
}
const dateFormat = (options: Intl.DateTimeFormatOptions) =>
  localized((locale) => new Intl.DateTimeFormat(locale, options))

const clock = dateFormat({ hour: '2-digit', minute: '2-digit' })
const weekday = dateFormat({ weekday: 'short' })
const date = dateFormat({ day: 'numeric', month: 'short' })
const dateWithYear = dateFormat({ dateStyle: 'medium' })
const dateTime = dateFormat({ dateStyle: 'full', timeStyle: 'short' })
const long = dateFormat({ weekday: 'long', day: 'numeric', month: 'long' })
const longWithYear = dateFormat({ dateStyle: 'full' })
const relative = localized((locale) => new Intl.RelativeTimeFormat(locale, { numeric: 'auto' }))
const numbers = localized((locale) => new Intl.NumberFormat(locale))
const list = localized((locale) => new Intl.ListFormat(locale, { style: 'narrow' }))
const graphemes = new Intl.Segmenter()

const DAY_MS = 86_400_000
/** The largest unread count that is shown. A larger number does not fit in a badge. */
const UNREAD_SHOWN_MAX = 9_999
/**
 * The most UTF-16 code units that are sure to fit in the 256 bytes of a group's name, in any
 * script.
 */
export const NAME_LENGTH_MAX = 85

export const formatTime = (at: number): string => clock().format(at)
export const formatDateTime = (at: number): string => dateTime().format(at)
export const formatNumber = (number: number): string => numbers().format(number)
export const formatList = (items: string[]): string => list().format(items)

export function formatUnread({ count, capped }: UnreadCount): string {
  return capped || count > UNREAD_SHOWN_MAX
    ? t('sidebar.moreThan', { count: Math.min(count, UNREAD_SHOWN_MAX) })
    : formatNumber(count)
}

const isSameYear = (one: number, other: number) =>
  new Date(one).getFullYear() === new Date(other).getFullYear()

/** Formats a time compactly, for lists. */
export function formatShortDate(at: number, now = Date.now()): string {
  if (at === 0) return ''
  if (new Date(at).toDateString() === new Date(now).toDateString()) return clock().format(at)
  return at < now && now - at < 6 * DAY_MS
    ? weekday().format(at)
    : (isSameYear(at, now) ? date : dateWithYear)().format(at)
}

export function formatDay(at: number, now = Date.now()): string {
  const days = Math.round(
    (new Date(at).setHours(12, 0, 0, 0) - new Date(now).setHours(12, 0, 0, 0)) / DAY_MS,
  )
  return days === 0 || days === -1
    ? capitalize(relative().format(days, 'day'))
    : (isSameYear(at, now) ? long : longWithYear)().format(at)
}

export function formatPresence(presence: Presence | undefined, now = Date.now()): string {
  if (!presence?.allowed) return ''
  if (presence.online) return t('presence.online')
  if (presence.lastSeen === 0) return t('presence.offline')
  const minutes = Math.round((presence.lastSeen - now) / 60_000)
  if (minutes > -1) return t('presence.justNow')
  if (minutes > -60) return t('presence.ago', { ago: relative().format(minutes, 'minute') })
  if (minutes > -24 * 60)
    return t('presence.ago', { ago: relative().format(Math.round(minutes / 60), 'hour') })
  return t('presence.date', { date: formatShortDate(presence.lastSeen, now) })
}

export function formatSize(bytes: number): string {
  const [size, unit] =
    bytes >= 1 << 30
      ? [bytes / (1 << 30), 'gigabyte']
      : bytes >= 1 << 20
        ? [bytes / (1 << 20), 'megabyte']
        : [Math.max(1, bytes / 1024), 'kilobyte']
  return new Intl.NumberFormat(t.formatLocale, {
    style: 'unit',
    unit: unit as string,
    maximumFractionDigits: 1,
  }).format(size as number)
}

export function formatDuration(seconds: number): string {
  const [size, unit] =
    seconds >= 86_400
      ? [86_400, 'day']
      : seconds >= 3_600
        ? [3_600, 'hour']
        : seconds >= 60
          ? [60, 'minute']
          : [1, 'second']
  return new Intl.NumberFormat(t.formatLocale, {
    style: 'unit',
    unit: unit as string,
    unitDisplay: 'long',
    maximumFractionDigits: 1,
  }).format(seconds / (size as number))
}

/** Returns the catalogue's text for a problem's code, or else the server's own description. */
export function formatProblem({ code, detail, field, expected }: Problem): string {
  if (code === 'too_large' && field === 'files')
    return t('files.overLimit', { limit: formatSize(expected) })
  // The texts for these two codes include a detail (the reason or the blocked directive). Extract
  // it from the end of the SDK's description.
  if (code === 'encryption_refused')
    return t('problem.encryption_refused', { reason: sentence(detail.replace(/^.*?: /, '')) })
  if (code === 'crypto_blocked')
    return t('problem.crypto_blocked', { directive: detail.replace(/^.* directive |\.$/g, '') })
  const key = `problem.${code}`
  return isTextKey(key) ? t(key) : sentence(detail)
}

const sentence = (text: string) => `${capitalize(text)}${/[.!?]$/.test(text) ? '' : '.'}`

/** Whether a message's content is shown, and came from a device that its sender has not approved. */
export const isFromUnapprovedDevice = ({ unapprovedDevice, deleted }: Message): boolean =>
  unapprovedDevice === true && !deleted

/**
 * Returns a one-line summary of a message, for previews, quotes and notifications.
 *
 * The summary includes any warning about an unapproved device, so that the message's text never
 * appears without that warning.
 */
export function messageSummary(message: Message, names: UserNames): string {
  const summary = contentSummary(message, names)
  return isFromUnapprovedDevice(message) ? t('preview.unapprovedDevice', { summary }) : summary
}

function contentSummary(
  { deleted, encryption, text, mentions, uris, attachments, custom }: Message,
  names: UserNames,
): string {
  if (deleted) return t('preview.deleted')
  if (encryption === 'invalid') return t('preview.invalidHandshake')
  if (encryption && encryption !== 'opened') return t('preview.encrypted')
  if (!text && !uris[0] && custom) return t('preview.custom')
  if (!text && uris[0] && mediaInfo(uris[0]).voice) return t('voice.note')
  return (
    previewText({ text, mentions }, names) ||
    (uris[0] ? fileMetadata(uris[0], attachments).name : '')
  )
}

/** Returns the first character of a name as a reader sees it, such as a whole flag, in upper case. */
export const initial = (name: string): string =>
  graphemes.segment(name).containing(0)?.segment.toUpperCase() ?? ''

/**
 * Returns the name, media type and size of the file at `uri`. Older messages carry these in the
 * URI's fragment.
 *
 * The name is cleaned here, because the server cannot check a name inside an encrypted message. The
 * returned media type has no parameters.
 */
export function fileMetadata(
  uri: string,
  attachments: Attachment[] = [],
): { name: string; type: string; size: number } {
  const {
    name = linkedFileName(uri),
    type = '',
    size,
  } = attachments.find(({ asset }) => asset === assetId(uri)) ??
  Object.fromEntries(new URLSearchParams(uri.split('#')[1] ?? ''))
  return {
    name: cleanFileName(name),
    type: type.split(';')[0]!.trim().toLowerCase(),
    size: Number(size) || 0,
  }
}

/**
 * If a URI is a link to somewhere outside the cluster, returns the last segment of its path.
 * Otherwise returns an empty string.
 */
function linkedFileName(uri: string): string {
  if (!isWebLink(uri)) return ''
  const segment = new URL(uri).pathname.split('/').findLast(Boolean) ?? ''
  try {
    return decodeURIComponent(segment)
  } catch {
    return segment
  }
}

export const isWebLink = (uri: string): boolean => /^https?:\/\//.test(uri) && URL.canParse(uri)

export const cleanFileName = (name: string): string =>
  limitGraphemes(safeFileName(name)) || t('attachment.unnamed')

function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1)
}

/** Returns the colour for a user's id or a group's title, as an index from 0 to 5. */
export const hueOf = (name: string): number =>
  [...name].reduce((sum, char) => (sum * 31 + char.codePointAt(0)!) % 997, 7) % 6

/** Wraps text in Unicode isolates, so that a right-to-left name cannot reorder the sentence around it. */
export const isolate = (text: string): string => `\u2068${text}\u2069`
