// Lets the Escape key close the innermost thing that is open, and nothing else.
//
// The chat may be inside one of the application's dialogs, which also closes on Escape. Some dialog
// libraries listen on the document in the capture phase, so a handler on our own menu would run too
// late. A single capturing listener on the window therefore calls the handlers of all components.

import type { Attachment } from 'svelte/attachments'

/**
 * A handler that closes something. If it has nothing to close, it returns exactly `false`, which
 * passes the key on to the enclosing handlers.
 */
type Dismiss = (event: KeyboardEvent) => unknown

/**
 * The handler of each element. The value is `undefined` for a modal dialog, which the browser
 * itself closes.
 */
const handlers = new Map<EventTarget, Dismiss | undefined>()

function onKeydown(event: KeyboardEvent): void {
  if (event.key !== 'Escape' || event.isComposing) return
  for (const target of event.composedPath().filter((target) => handlers.has(target))) {
    const dismiss = handlers.get(target)
    if (dismiss?.(event) === false) continue
    // Do not prevent the default action for a modal dialog, because that action is what closes the
    // dialog.
    if (dismiss) event.preventDefault()
    return event.stopImmediatePropagation()
  }
}

function register(dismiss: Dismiss | undefined): Attachment {
  return (element) => {
    handlers.set(element, dismiss)
    addEventListener('keydown', onKeydown, true)
    return () => {
      handlers.delete(element)
      if (handlers.size === 0) removeEventListener('keydown', onKeydown, true)
    }
  }
}

/**
 * Calls `dismiss` when Escape is pressed inside the element, unless a more deeply nested element
 * has handled the key.
 */
export const onEscape = (dismiss: Dismiss): Attachment => register(dismiss)

/**
 * Attach this to a modal `<dialog>`. The browser then closes the dialog on Escape, and the elements
 * around it do not see the key.
 */
export const containEscape: Attachment = register(undefined)
