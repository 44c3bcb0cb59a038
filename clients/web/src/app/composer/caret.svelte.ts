// Follows the caret of the composer's text field.

import { on } from 'svelte/events'
import { rootOf } from '../../ui/root'

/** Tracks the caret's position. It must be created while a component initialises. */
export class Caret {
  /** The index in the field's text; undefined while the field lacks the focus. */
  position = $state<number>()

  constructor(getField: () => HTMLTextAreaElement | undefined) {
    $effect(() => {
      const field = getField()
      if (!field) return
      const root = rootOf(field)
      const track = () =>
        (this.position = root.activeElement === field ? field.selectionEnd : undefined)
      // Listen on the field's root node as well as on the document, because the document gets no
      // event when the focus moves within a shadow root.
      const removers = [root, document].flatMap((target) =>
        ['input', 'focusin', 'click', 'selectionchange'].map((type) => on(target, type, track)),
      )
      return () => removers.forEach((remove) => remove())
    })
  }
}

/** Replaces the text from `start` to the end of the selection as if the user had typed `text`. */
export function replaceText(field: HTMLTextAreaElement, start: number, text: string): void {
  const hasSpace = text.endsWith(' ') && field.value[field.selectionEnd] === ' '
  field.setRangeText(text, start, field.selectionEnd + Number(hasSpace), 'end')
  field.dispatchEvent(new Event('input', { bubbles: true }))
}
