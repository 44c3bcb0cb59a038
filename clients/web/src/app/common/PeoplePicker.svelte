<!--
  Chooses people among the user's contacts and those that the cluster finds. Enter chooses the marked
  person, and in the empty field submits the surrounding form. A list of whole ids can be pasted.
-->
<script lang="ts">
  import type { FoundUsers } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { matchPeople } from '../people/matching'
  import Options, { moveActive } from '../../ui/Options.svelte'
  import PersonOption from '../people/PersonOption.svelte'
  import { ConversationSearch } from './conversation-search.svelte'
  import SearchMore from './SearchMore.svelte'
  import UserName from './UserName.svelte'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    /** The ids of the chosen users. */
    selected: string[]
    label?: string
    /** Users who are not offered, such as the members of a group. */
    exclude?: string[]
    /** Whether the field takes the focus. Set it if the picker is the first field of its dialog. */
    autofocus?: boolean
  }
  let {
    chat,
    selected = $bindable(),
    label = t('picker.label'),
    exclude = [],
    autofocus = false,
  }: Props = $props()
  const DEBOUNCE_MS = 250
  const OPTIONS_MAX = 20
  const SUGGESTIONS_MAX = 4
  /** The most pasted ids that are looked up at once. Any further ids stay in the field. */
  const PASTED_MAX = 100

  const id = $props.id()
  let input: HTMLInputElement
  let text = $state('')
  /** The option that the arrow keys moved to. */
  let marked = $state<string>()
  let result = $state.raw<{ query: string; found: FoundUsers | undefined; problem: string }>()
  let isExactOnly = $state(false)

  const toQuery = (typed: string) => typed.trim().replace(/^@/, '')
  const query = $derived(toQuery(text))
  const current = $derived(result?.query === query ? result : undefined)
  const found = $derived(current?.found?.users.map(({ userId }) => userId) ?? [])
  // Where users are found only by their exact id, older contacts are found through their conversations.
  // svelte-ignore state_referenced_locally (a page has one chat)
  const conversations = new ConversationSearch(chat, () => (isExactOnly ? query : ''))
  const contacts = $derived(
    [...conversations.recent, ...conversations.matches].flatMap(({ peer }) =>
      peer.kind === 'direct' ? peer.name : [],
    ),
  )
  const options = $derived.by(() => {
    const known = query ? matchPeople(contacts, query, (user) => chat.nameOf(user)) : contacts
    const exact = found.filter((user) => user.toLowerCase() === query.toLowerCase())
    const offered = [...new Set([...exact, ...known, ...found])].filter(
      (user) => !selected.includes(user) && !exclude.includes(user),
    )
    return offered.slice(0, query ? OPTIONS_MAX : SUGGESTIONS_MAX)
  })
  const active = $derived(marked ? options.indexOf(marked) : query && options.length > 0 ? 0 : -1)
  const status = $derived.by(() => {
    if (!query) return ''
    if (!current) return t('picker.searching')
    if (current.problem) return current.problem
    if (current.found?.unavailable) return t('picker.unavailable')
    if (options.length === 0)
      return found.length > 0 ? t('picker.alreadyThere') : t('picker.nobody')
    return current.found?.incomplete ? t('picker.incomplete') : ''
  })

  $effect(() => {
    const wanted = query
    if (!wanted) return
    const timer = setTimeout(() => search(wanted), DEBOUNCE_MS)
    return () => clearTimeout(timer)
  })
  // Block the form's submission while the field has a name that was typed but not chosen. Otherwise
  // that person would be left out.
  $effect(() => input.setCustomValidity(query ? t('picker.unfinished') : ''))

  async function search(wanted: string) {
    if (result?.query === wanted && !result.problem) return
    let users: FoundUsers | undefined
    const problem = await chat.notices.attempt(async () => {
      users = await chat.client.profiles.findUsers(wanted, { limit: OPTIONS_MAX })
      isExactOnly = !users.searchEnabled
    })
    if (wanted === query) result = { query: wanted, found: users, problem }
  }
  function choose(...users: string[]) {
    selected = [...new Set([...selected, ...users])]
    text = ''
    marked = undefined
  }
  /**
   * Selects the users whose complete ids are in the field, separated by commas. Any other text
   * stays in the field.
   */
  async function chooseTypedIds() {
    const typed = text
    const terms = typed.split(/[,;]/).map(toQuery).filter(Boolean)
    const ids: string[] = []
    for (const term of terms.slice(0, PASTED_MAX)) {
      const exists =
        contacts.includes(term) ||
        (await chat.client.profiles.get(term).then(
          ({ userId }) => userId === term,
          () => false,
        ))
      if (text !== typed) return
      if (exists && !exclude.includes(term)) ids.push(term)
    }
    if (ids.length === 0) return
    choose(...ids)
    text = terms.filter((term) => !ids.includes(term)).join(', ')
  }
  async function chooseActive() {
    if (!marked && /[,;]/.test(text)) return chooseTypedIds()
    const wanted = query
    // If a user has exactly the typed id, choose that user rather than a contact with a similar
    // name. That user may not be among the options yet, so search for the id first.
    if (!marked && !contacts.includes(wanted)) await search(wanted)
    if (wanted === query && options[active]) choose(options[active])
  }
  function onKeydown(event: KeyboardEvent) {
    if (event.isComposing) return
    const moved = moveActive(event.key, active, options.length)
    if (moved !== undefined) marked = options[moved]
    else if (event.key === 'Enter' && (query || active >= 0)) void chooseActive()
    else if (event.key === 'Backspace' && !text && !event.repeat) selected = selected.slice(0, -1)
    else return
    event.preventDefault()
  }
  function remove(user: string) {
    selected = selected.filter((other) => other !== user)
    input.focus()
  }
</script>

<div class="picker">
  <label for="{id}-input">{label}</label>
  <!-- svelte-ignore a11y_autofocus (a dialog must put the focus somewhere) -->
  <input
    id="{id}-input"
    {autofocus}
    bind:this={input}
    bind:value={text}
    oninput={() => {
      marked = undefined
    }}
    onkeydown={onKeydown}
    onblur={() => {
      if (document.hasFocus()) void chooseTypedIds()
    }}
    role="combobox"
    aria-autocomplete="list"
    aria-expanded={options.length > 0}
    aria-controls="{id}-list"
    aria-describedby="{id}-status"
    aria-activedescendant={active >= 0 ? `${id}-list-${active}` : undefined}
    dir="auto"
    autocomplete="off"
    autocapitalize="none"
    spellcheck="false"
    placeholder={t('picker.placeholder')}
  />
  {#if selected.length > 0}
    <ul class="chosen" aria-label={t('picker.chosen')}>
      {#each selected as user (user)}
        <li>
          <UserName {user} />
          <button
            type="button"
            onclick={() => remove(user)}
            aria-label={t('picker.remove', { name: chat.labelOf(user) })}
          >
            <Icon name="close" size={14} />
          </button>
        </li>
      {/each}
    </ul>
  {/if}
  {#if options.length > 0}<Options
      id="{id}-list"
      label={t('picker.options')}
      {options}
      {active}
      {choose}
    >
      {#snippet row(user)}<PersonOption {user} among={options} />{/snippet}
    </Options>{/if}
  <p id="{id}-status" class="small soft" role="status">
    {status}
    {query && isExactOnly ? t('picker.exactOnly') : ''}
  </p>
  {#if query && isExactOnly}<SearchMore search={conversations} />{/if}
</div>

<style>
  .picker {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.45rem;
    flex: 1;
    min-width: 0;
  }
  /* In a centred dialog, the field would move whenever the number of options changes. */
  :global(dialog:has(> form .picker)) {
    margin-top: 7dvh;
  }
  .chosen {
    display: flex;
    flex-wrap: wrap;
    gap: 0.3rem;
  }
  li {
    display: flex;
    align-items: center;
    max-width: 100%;
    padding-inline-start: 0.7rem;
    border-radius: 1rem;
    background: var(--raised);
  }
  button {
    display: grid;
    place-items: center;
    flex: none;
    padding: 0;
    border-radius: 50%;
  }
</style>
