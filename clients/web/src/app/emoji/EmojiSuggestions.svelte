<!-- Suggests emoji after a colon and two letters, as in `:tada`. A whole short code, `:tada:`, becomes its emoji. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { replaceText } from '../composer/caret.svelte'
  import Suggestions from '../composer/Suggestions.svelte'
  import { t } from '../i18n'
  import { emojiData } from '../lazy-modules'
  import type { Emoji } from './database'

  interface Props {
    chat: Chat
    area: HTMLTextAreaElement | undefined
    /** The text in `area`, and the position of its caret. */
    text: string
    caret: number | undefined
  }
  const { chat, area, text, caret }: Props = $props()
  const OPTIONS_MAX = 5
  /**
   * The colon must start a word, so that `10:30` and the parts of an address do not match.
   * Emoticons such as `:-D` do not match either.
   */
  const SHORTCODE = /(?<!\w|[:/]|[/?=]\S*):([a-z][a-z0-9_]{1,40}|[+-]1)(:?)$/
  let list: Suggestions<Emoji>
  let options = $state.raw<Emoji[]>([])
  const before = $derived(text.slice(0, caret ?? 0))
  /**
   * The short code that is being typed, if any. After an odd number of backticks the caret is
   * inside code, so nothing matches.
   */
  const typed = $derived(
    before.split('`').length % 2 === 1 ? SHORTCODE.exec(before.slice(-50)) : null,
  )
  const word = $derived(typed?.[0] ?? '')
  const start = $derived(word ? before.length - word.length : undefined)

  $effect(() => {
    const from = start
    const query = word.replaceAll(':', '')
    const isWhole = word.endsWith(':')
    const { skinTone } = chat.preferences.values
    if (from === undefined || isWhole) options = []
    if (from === undefined) return
    let isCurrent = true
    void emojiData.load().then(async (data) => {
      const found = (await data?.search(query, skinTone).catch(() => [])) ?? []
      if (!isCurrent) return
      if (!isWhole) options = found.slice(0, OPTIONS_MAX)
      else if (area && found[0]?.shortcode === query) replaceText(area, from, found[0].text)
    })
    return () => (isCurrent = false)
  })

  export const handleKey = (event: KeyboardEvent): boolean => list.handleKey(event)
</script>

<Suggestions
  bind:this={list}
  {area}
  label={t('emoji.title')}
  {start}
  {options}
  complete={(emoji) => emoji.text}
>
  {#snippet row(emoji)}<span>{emoji.text}</span>
    <bdi class="cut" dir="ltr">:{emoji.shortcode}:</bdi>{/snippet}
</Suggestions>

<style>
  span {
    font-size: 1.3rem;
  }
</style>
