<!-- Suggests members and `@all` after an `@` in a group's composer, and tells whom a text mentions. -->
<script lang="ts">
  import { MENTIONS_MAX, type Change, type Conversation } from '@synod/sdk'
  import Icon from '../../ui/Icon.svelte'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'
  import { EVERYONE, mentionedIn } from '../message/markup'
  import { matchPeople } from '../people/matching'
  import PersonOption from '../people/PersonOption.svelte'
  import type { MentionNames } from './mention-names'
  import { mentionQuery } from './mention-query'
  import Suggestions from './Suggestions.svelte'

  interface Props {
    chat: Chat
    conversation: Conversation
    area: HTMLTextAreaElement | undefined
    /** The text in `area`, and the position of its caret. */
    text: string
    caret: number | undefined
    names: MentionNames
    disabled: boolean
    /** Whether a message is being edited. An edit cannot add `@all`. */
    isEditing: boolean
  }
  const { chat, conversation, area, text, caret, names, disabled, isEditing }: Props = $props()
  const OPTIONS_MAX = 5
  let list: Suggestions<string>
  let fetched = $state.raw<string[]>()
  const groupId = $derived(conversation.peer.name)
  const conversationId = $derived(conversation.id)
  /**
   * The members to suggest, with recent senders first.
   *
   * Recent senders also stand in for the member list when that is incomplete: while offline, and in
   * a channel, whose member list has only the owners and admins.
   */
  const members = $derived.by(() => {
    const senders = (chat.current.view?.messages ?? []).map(({ sender }) => sender).reverse()
    if (conversation.kind === 'channel') return [...new Set([...senders, ...(fetched ?? [])])]
    const current = new Set(fetched ?? senders)
    return [...new Set([...senders.filter((user) => current.has(user)), ...current])]
  })
  const typed = $derived(caret === undefined || disabled ? undefined : mentionQuery(text, caret))
  /** If a member has the id `all`, then `@all` means that member instead of everyone. */
  const mayMentionAll = $derived(
    !isEditing && chat.access.can(conversation, 'mention_all') && !members.includes(EVERYONE),
  )
  const people = $derived(
    typed
      ? matchPeople(
          members.filter((user) => user !== chat.me),
          typed.query,
          (user) => chat.nameOf(user),
        ).slice(0, OPTIONS_MAX)
      : [],
  )
  const offersAll = $derived(
    mayMentionAll && typed !== undefined && EVERYONE.startsWith(typed.query),
  )
  /**
   * The suggestions. `@all` comes last unless it is typed in full, so that nobody notifies everyone
   * by accident.
   */
  const options = $derived.by(() => {
    if (!offersAll) return people
    return typed?.query === EVERYONE ? [EVERYONE, ...people] : [...people, EVERYONE]
  })
  const isEveryone = (option: string) => offersAll && option === EVERYONE

  $effect(() => {
    if (!chat.connection.online) return
    let isCurrent = true
    let isFetching = true
    // Fetch the member list once, and keep it up to date by applying membership changes to it.
    // Fetching it again after each change would make every member fetch the whole group whenever
    // someone joins.
    const changes: Change[] = []
    chat.client.groups
      .get(groupId)
      .then(
        (group) => {
          // Apply the changes that arrived during the request, because the response may not include
          // them.
          if (isCurrent)
            fetched = changes.reduce(
              applyChange,
              group.members.map(({ userId }) => userId),
            )
        },
        () => {},
      )
      .finally(() => {
        isFetching = false
      })
    const unsubscribe = chat.client.on('conversation', ({ change }) => {
      if (change?.conversation !== conversationId) return
      if (isFetching) changes.push(change)
      fetched &&= applyChange(fetched, change)
    })
    return () => {
      isCurrent = false
      unsubscribe()
    }
  })
  function applyChange(users: string[], { what }: Change): string[] {
    if (what.kind === 'added') return [...new Set([...users, ...what.members])]
    return what.kind === 'removed' ? users.filter((user) => user !== what.member) : users
  }

  /** Returns the members that `body` mentions. */
  export function mentionsIn(body: string): string[] {
    return mentionedIn(body, members).slice(0, MENTIONS_MAX)
  }

  /** Returns whether `body` mentions everyone and the user is allowed to do that. */
  export function mentionsAll(body: string): boolean {
    return mayMentionAll && mentionedIn(body, [EVERYONE]).length > 0
  }

  export const handleKey = (event: KeyboardEvent): boolean => list.handleKey(event)
</script>

<Suggestions
  bind:this={list}
  {area}
  label={t('mentions.options')}
  start={typed?.start}
  {options}
  complete={(user) => `@${isEveryone(user) ? user : names.add(user)}`}
  isTyped={(user) => user === typed?.query}
>
  {#snippet row(user)}
    {#if isEveryone(user)}
      <span class="symbol"><Icon name="people" /></span><bdi>@{EVERYONE}</bdi>
      <span class="cut small soft">{t('mentions.everyone')}</span>
    {:else}<PersonOption {user} among={people} />{/if}
  {/snippet}
</Suggestions>

<style>
  .symbol {
    display: grid;
    place-items: center;
    width: 1.9rem;
    color: var(--accent);
  }
</style>
