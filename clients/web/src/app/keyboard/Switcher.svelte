<!-- Dialog that opens a conversation by a part of its name, without leaving the keyboard. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import Options, { moveActive } from '../../ui/Options.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import type { Chat } from '../chat.svelte'
  import { ConversationSearch } from '../common/conversation-search.svelte'
  import ConversationAvatar from '../common/ConversationAvatar.svelte'
  import ConversationName from '../common/ConversationName.svelte'
  import SearchMore from '../common/SearchMore.svelte'
  import { t } from '../i18n'
  import UnreadBadge from '../sidebar/UnreadBadge.svelte'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
  const SHOWN_MAX = 30
  const id = $props.id()
  let sheet: Sheet
  let query = $state('')
  /**
   * The id of the conversation that was selected with the arrow keys. It is an id instead of an
   * index because a new message may reorder the list.
   */
  let marked = $state('')
  // svelte-ignore state_referenced_locally (a page has one chat)
  const search = new ConversationSearch(chat, () => query.trim())
  /**
   * The conversations to offer. While the query is empty, the open conversation is left out,
   * because it would be a useless first suggestion.
   */
  const options = $derived(
    search.matches
      .filter((row) => query.trim() || row.id !== chat.current.conversation?.id)
      .slice(0, SHOWN_MAX),
  )
  const active = $derived(
    Math.max(
      0,
      options.findIndex((row) => row.id === marked),
    ),
  )

  function choose({ peer }: Conversation) {
    sheet.dismiss()
    chat.show(peer)
  }

  function onKeydown(event: KeyboardEvent) {
    if (event.isComposing) return
    const moved = moveActive(event.key, active, options.length)
    if (moved !== undefined) marked = options[moved]!.id
    else if (event.key === 'Enter' && options[active]) choose(options[active])
    else return
    event.preventDefault()
  }
</script>

<Sheet bind:this={sheet} title={t('shortcuts.switch')} {close} tall>
  <!-- svelte-ignore a11y_autofocus (the dialog is opened in order to type) -->
  <input
    autofocus
    role="combobox"
    dir="auto"
    bind:value={query}
    oninput={() => (marked = '')}
    onkeydown={onKeydown}
    placeholder={t('forward.search')}
    aria-label={t('forward.search')}
    aria-expanded={options.length > 0}
    aria-controls={options.length > 0 ? id : undefined}
    aria-activedescendant={options.length > 0 ? `${id}-${active}` : undefined}
  />
  {#if options.length > 0}
    <Options {id} label={t('sidebar.label')} {options} {active} {choose}>
      {#snippet row(conversation)}
        <ConversationAvatar {chat} {conversation} size="small" />
        <span class="cut"><ConversationName {chat} {conversation} withMembers /></span>
        <UnreadBadge
          unread={{ count: conversation.unread, capped: conversation.unreadCapped ?? false }}
          muted={conversation.muted}
        />
      {/snippet}
    </Options>
  {:else}<p class="soft">{search.isLoading ? t('log.loading') : t('forward.none')}</p>{/if}
  <SearchMore {search} />
</Sheet>

<style>
  input {
    width: 100%;
    margin-block: 0.3rem 0.7rem;
  }
  span {
    flex: 1;
  }
</style>
