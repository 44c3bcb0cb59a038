<!--
  A list above the composer that completes the word before the caret. The arrow keys move, Enter and Tab
  choose, and Escape closes the list.
-->
<script lang="ts" generics="Option">
  import type { Snippet } from 'svelte'
  import { fitAbove } from '../../ui/menu'
  import Options, { moveActive } from '../../ui/Options.svelte'
  import { replaceText } from './caret.svelte'

  interface Props {
    area: HTMLTextAreaElement | undefined
    label: string
    /**
     * The index at which the word to be completed starts. Undefined while no such word is being
     * typed.
     */
    start: number | undefined
    options: Option[]
    /** Returns what replaces the word. */
    complete: (option: Option) => string
    /**
     * Returns whether the typed word already equals the option. In that case, Enter sends the
     * message instead of completing the word.
     */
    isTyped?: (option: Option) => boolean
    row: Snippet<[Option]>
  }
  const { area, label, start, options, complete, isTyped, row }: Props = $props()
  const id = $props.id()
  let marked = $state.raw<Option>()
  /** The `start` of the word for which the user closed the list of suggestions. */
  let dismissed = $state<number>()
  const isOpen = $derived(start !== undefined && start !== dismissed && options.length > 0)
  const active = $derived(Math.max(0, options.indexOf(marked!)))

  $effect(() => {
    if (start === undefined) dismissed = marked = undefined
  })

  $effect(() => {
    if (!area || !isOpen) return
    const attributes = {
      'aria-autocomplete': 'list',
      'aria-controls': id,
      'aria-activedescendant': `${id}-${active}`,
    }
    for (const [name, value] of Object.entries(attributes)) area.setAttribute(name, value)
    return () => {
      for (const name of Object.keys(attributes)) area.removeAttribute(name)
    }
  })

  /** Returns whether the key was meant for the list. */
  export function handleKey(event: KeyboardEvent): boolean {
    if (!isOpen || event.shiftKey) return false
    const moved = moveActive(event.key, active, options.length)
    const option = options[active]!
    if (moved !== undefined) marked = options[moved]
    else if ((event.key === 'Enter' && !isTyped?.(option)) || event.key === 'Tab') choose(option)
    else if (event.key === 'Escape') dismissed = start
    else return false
    event.preventDefault()
    event.stopPropagation()
    return true
  }

  function choose(option: Option) {
    if (area && start !== undefined) replaceText(area, start, `${complete(option)} `)
  }
</script>

{#if isOpen}
  <div class="anchor">
    <div class="popup" {@attach fitAbove}>
      <Options {id} {label} {options} {active} {choose} {row} />
    </div>
  </div>
{/if}

<style>
  .anchor {
    position: relative;
  }
  .popup {
    position: absolute;
    bottom: 0.4rem;
    z-index: 2;
    display: grid;
    grid-template: minmax(0, 1fr) / minmax(0, 1fr);
    width: min(24rem, 100%);
    padding: 0.3rem;
    border: 1px solid var(--line);
    border-radius: var(--round);
    background: var(--panel);
    box-shadow: 0 0.3rem 1.2rem rgb(0 0 0 / 18%);
  }
</style>
