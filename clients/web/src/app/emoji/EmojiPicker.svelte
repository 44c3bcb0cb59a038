<!-- A floating picker of emoji, by category or by search. The arrow keys move through them. -->
<script lang="ts">
  import { isTouchScreen, type Anchor } from '../../ui/gestures'
  import Popup from '../../ui/Popup.svelte'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'
  import { emojiData } from '../lazy-modules'
  import type { Emoji } from './database'

  interface Props {
    chat: Chat
    anchor: Anchor
    choose: (emoji: string) => void
    close: () => void
  }
  const { chat, anchor, choose, close }: Props = $props()
  /** `number` is the category's number in Emojibase. */
  const GROUPS = [
    { number: 0, name: 'smileys', sample: '😀' },
    { number: 1, name: 'people', sample: '👋' },
    { number: 3, name: 'nature', sample: '🐱' },
    { number: 4, name: 'food', sample: '🍎' },
    { number: 5, name: 'places', sample: '🏠' },
    { number: 6, name: 'activities', sample: '⚽' },
    { number: 7, name: 'objects', sample: '💡' },
    { number: 8, name: 'symbols', sample: '⛔' },
    { number: 9, name: 'flags', sample: '🏁' },
  ] as const
  const SKIN_TONES = ['✋', '✋🏻', '✋🏼', '✋🏽', '✋🏾', '✋🏿']
  const COLUMNS = 8
  const FOUND_MAX = 20 * COLUMNS
  let popup: Popup
  let field: HTMLInputElement
  let grid: HTMLElement
  let typed = $state('')
  let group = $state.raw<(typeof GROUPS)[number]>(GROUPS[0])
  let shown = $state.raw<Pick<Emoji, 'text' | 'name'>[]>()
  let hasFailed = $state(false)
  /**
   * The index of the emoji that gets the focus when the user tabs into the grid. The Tab key skips
   * all others.
   */
  let focused = $state(0)
  const query = $derived(typed.trim().replace(/^:|:$/g, ''))
  const { skinTone, recentEmoji } = $derived(chat.preferences.values)

  async function find(query: string, group: number, skinTone: number) {
    const data = await emojiData.load()
    if (!data) return undefined
    if (query) return (await data.search(query, skinTone)).slice(0, FOUND_MAX)
    const all = await data.inGroup(group, skinTone)
    // The first category starts with the emoji that the user chose most recently.
    return group === 0 ? [...recentEmoji.map((text) => ({ text, name: text })), ...all] : all
  }

  $effect(() => {
    let isCurrent = true
    void find(query, group.number, skinTone)
      .catch(() => undefined)
      .then((found) => {
        if (!isCurrent) return
        shown = found
        hasFailed = !found
        focused = grid.scrollTop = 0
      })
    return () => (isCurrent = false)
  })

  function pick(emoji: string) {
    chat.preferences.set({
      recentEmoji: [emoji, ...recentEmoji.filter((other) => other !== emoji)].slice(0, COLUMNS),
    })
    popup.dismiss()
    choose(emoji)
  }

  async function onFieldKeydown(event: KeyboardEvent) {
    if (event.isComposing || !['ArrowDown', 'Enter'].includes(event.key)) return
    event.preventDefault()
    if (event.key === 'ArrowDown') return grid.querySelector('button')?.focus()
    // Search again, because the results on the screen may still belong to the query from before the
    // last keystroke.
    const [first] = (query && (await find(query, group.number, skinTone))) || []
    if (first) pick(first.text)
  }

  function onGridKeydown(event: KeyboardEvent) {
    const forwards = t.locale.dir === 'rtl' ? -1 : 1
    const by = {
      ArrowRight: forwards,
      ArrowLeft: -forwards,
      ArrowDown: COLUMNS,
      ArrowUp: -COLUMNS,
    }[event.key]
    if (!by) return
    event.preventDefault()
    if (focused + by < 0) field.focus()
    else grid.querySelectorAll('button')[focused + by]?.focus()
  }
</script>

<Popup
  bind:this={popup}
  {anchor}
  label={t('emoji.title')}
  placement="top-start"
  part="emoji-picker"
  {close}
>
  <div class="picker">
    <div class="top">
      <!-- On a phone, the focus would bring up the keyboard, which covers the emoji. -->
      <button
        type="button"
        class="icon"
        aria-label={t('emoji.skinTone')}
        title={t('emoji.skinTone')}
        onclick={() => chat.preferences.set({ skinTone: (skinTone + 1) % SKIN_TONES.length })}
      >
        {SKIN_TONES[skinTone]}
      </button>
      <!-- svelte-ignore a11y_autofocus (the picker is opened in order to choose) -->
      <input
        type="search"
        dir="auto"
        autofocus={!isTouchScreen()}
        bind:this={field}
        bind:value={typed}
        onkeydown={onFieldKeydown}
        placeholder={t('emoji.search')}
        aria-label={t('emoji.search')}
      />
    </div>
    <div
      class="grid"
      bind:this={grid}
      role="group"
      aria-label={query ? t('emoji.title') : t(`emoji.group.${group.name}`)}
      style:--columns={COLUMNS}
    >
      {#each shown ?? [] as { text, name }, index (index)}
        <button
          type="button"
          lang="en"
          title={name}
          aria-label={name}
          tabindex={index === focused ? 0 : -1}
          onfocus={() => (focused = index)}
          onkeydown={onGridKeydown}
          onclick={() => pick(text)}
        >
          {text}
        </button>
      {:else}
        <p class="small soft" role="status">
          {hasFailed ? t('app.incompleteAdvice') : shown ? t('emoji.none') : t('log.loading')}
        </p>
      {/each}
    </div>
    <div class="groups">
      {#each GROUPS as one (one.number)}
        <button
          type="button"
          aria-pressed={one.number === group.number && !query}
          aria-label={t(`emoji.group.${one.name}`)}
          title={t(`emoji.group.${one.name}`)}
          onclick={() => {
            group = one
            typed = ''
          }}
        >
          {one.sample}
        </button>
      {/each}
    </div>
  </div>
</Popup>

<style>
  .picker {
    width: min(21rem, 100vw - 1.2rem);
  }
  .top {
    display: flex;
    gap: 0.3rem;
    padding: 0.5rem;
  }
  input {
    flex: 1;
    min-width: 0;
    padding-block: 0.35rem;
  }
  .grid {
    display: grid;
    grid-template-columns: repeat(var(--columns), minmax(0, 1fr));
    align-content: start;
    height: min(15rem, 40dvh);
    padding-inline: 0.4rem;
    overflow-y: auto;
    overscroll-behavior: contain;
  }
  .grid button {
    min-width: 0;
    height: 2.4rem;
    padding: 0;
    font-size: 1.45rem;
    outline-offset: -2px;
  }
  p {
    grid-column: 1 / -1;
    padding: 2rem 1rem;
    text-align: center;
  }
  .groups {
    display: flex;
    padding: 0.3rem 0.4rem;
    border-top: 1px solid var(--line);
  }
  .groups button {
    flex: 1;
    min-width: 0;
    padding: 0;
  }
  .groups [aria-pressed='false'] {
    filter: grayscale(1);
  }
  .groups [aria-pressed='true'] {
    background: var(--raised);
  }
</style>
