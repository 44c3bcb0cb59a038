// The shortcuts that work anywhere in the chat. Each is a key together with Ctrl, or with Command on Apple's devices.

import type { Chat } from '../chat.svelte'
import { t } from '../i18n'

const SHORTCUTS = {
  switch: { key: 'k', code: 'KeyK', shift: false },
  search: { key: 'f', code: 'KeyF', shift: true },
  help: { key: '/', code: 'Slash', shift: false },
}
export type Shortcut = keyof typeof SHORTCUTS

const isApple = () => /Mac|iPhone|iPad/.test(navigator.userAgent)

/** Returns the keys of a shortcut as they are written, such as "Ctrl+K". */
export function describeKeys(shortcut: Shortcut): string {
  const { key, shift } = SHORTCUTS[shortcut]
  const keys = [isApple() ? '⌘' : t('keys.control'), shift && t('keys.shift'), key.toUpperCase()]
  return keys.filter(Boolean).join('+')
}

/**
 * Returns whether a shortcut is available, which requires that the interface shows the feature that
 * it opens. Reactive.
 */
export function hasShortcut({ host, access }: Chat, shortcut: Shortcut): boolean {
  if (shortcut === 'switch') return host.kind !== 'conversation'
  return shortcut === 'help' || access.shows('search')
}

function matches(event: KeyboardEvent, shortcut: Shortcut): boolean {
  const { key, code, shift } = SHORTCUTS[shortcut]
  // A keyboard layout for another script has no Latin letters, so the key's physical position is
  // used instead.
  const isKey = /^\p{ASCII}$/u.test(event.key)
    ? event.key.toLowerCase() === key
    : event.code === code
  // Ignore Shift for the help shortcut, because many keyboard layouts need Shift to type its slash.
  return isKey && (event.shiftKey === shift || shortcut === 'help')
}

/**
 * Carries out the shortcut that a key press stands for, if any. Key presses in an open dialog are
 * left to the dialog.
 */
export function runShortcut(chat: Chat, event: KeyboardEvent): void {
  if (!(isApple() ? event.metaKey : event.ctrlKey) || event.altKey || event.defaultPrevented) return
  const path = event.composedPath()
  // Look only for dialogs inside the shadow root. The application may show the whole element in a
  // dialog of its own, and that must not disable the shortcuts.
  const shadowRoot = path.findIndex((target) => target instanceof ShadowRoot)
  if (path.slice(0, shadowRoot).some((target) => target instanceof HTMLDialogElement)) return
  const shortcut = (Object.keys(SHORTCUTS) as Shortcut[]).find((one) => matches(event, one))
  if (!shortcut || !hasShortcut(chat, shortcut)) return
  event.preventDefault()
  if (shortcut === 'search' && chat.current.conversation) chat.current.isSearching = true
  else if (shortcut !== 'search') chat.dialog = shortcut === 'help' ? 'shortcuts' : 'switcher'
}
