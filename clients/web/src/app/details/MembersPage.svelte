<!-- The members of a group or channel. A channel's ordinary members are fetched in pages, and only by owners and admins. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { isValidId, type Conversation, type Group, type Member } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { matchPeople } from '../people/matching'
  import MemberRow from './MemberRow.svelte'
  import PeopleDialog from './PeopleDialog.svelte'
  import { byRole, cursorBefore, PAGE_SIZE } from './members'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    conversation: Conversation
    group: Group
    reload: () => Promise<void>
  }
  const { chat, conversation, group, reload }: Props = $props()
  /** A list with fewer members than this fits on the screen, and needs no search field. */
  const FINDABLE_MIN = 8
  const FIND_DELAY_MS = 250
  /**
   * The cluster finds members only by id. To search a channel's members by name, the page fetches
   * up to this many of them.
   */
  const NAMED_MAX = 1_000
  const isAdmin = $derived(group.role !== 'member')
  const isPaged = $derived(group.kind === 'channel' && isAdmin)
  let query = $state('')
  let limit = $state(PAGE_SIZE)
  let fetched = $state.raw<Member[]>([])
  let next = $state<string | null>(null)
  /**
   * The first members of a channel, up to `NAMED_MAX`. They are fetched once the user starts to
   * search.
   */
  let named = $state.raw<Member[]>()
  let loading = $state(false)
  let adding = $state(false)
  let problem = $state('')
  let requests = 0
  const prefix = $derived(query.trim())
  const candidates = $derived.by(() => {
    const known = new Set(group.members.map(({ userId }) => userId))
    const others = new Set(
      (isPaged ? [...fetched, ...((prefix && named) || [])] : []).map(({ userId }) => userId),
    )
    return [
      ...byRole(group.members),
      ...[...others]
        .filter((userId) => !known.has(userId))
        .map((userId): Member => ({ userId, role: 'member' })),
    ]
  })
  const members = $derived.by(() => {
    if (!prefix) return candidates
    const byId = new Map(candidates.map((member) => [member.userId, member]))
    return matchPeople([...byId.keys()], prefix, (user) => chat.nameOf(user)).map((user) =>
      byId.get(user)!,
    )
  })
  const awaitsNames = $derived(
    prefix !== '' &&
      chat.connection.online &&
      candidates.some(({ userId }) => !chat.people.profile(userId)),
  )

  /**
   * Fetches the page that follows the cursor `after`, or the first page if `after` is not given.
   */
  async function fetchPage(after?: string) {
    const request = (requests += 1)
    const wanted = prefix
    loading = true
    const failure = await chat.notices.attempt(async () => {
      const page =
        wanted && !isValidId(`${wanted}a`)
          ? { members: [], next: null }
          : await chat.client.groups.listMembers(group.groupId, {
              after: after ?? cursorBefore(wanted),
              limit: PAGE_SIZE,
            })
      if (wanted)
        named ??= (await chat.client.groups.listMembers(group.groupId, { limit: NAMED_MAX }))
          .members
      if (request !== requests) return
      fetched = [...(after ? fetched : []), ...page.members]
      next = page.next?.startsWith(wanted) ? page.next : null
    })
    if (request === requests) {
      problem = failure
      loading = false
    }
  }
  $effect(() => {
    if (!isPaged) return
    loading = true
    const timer = setTimeout(() => untrack(fetchPage), prefix ? FIND_DELAY_MS : 0)
    return () => clearTimeout(timer)
  })

  function showMore() {
    limit += PAGE_SIZE
    if (next && members.length < limit) void fetchPage(next)
  }
  async function add(users: string[]) {
    await chat.client.groups.addMembers(group.groupId, users)
    named = undefined
    await Promise.all([reload(), isPaged && fetchPage()])
  }
  async function changed(user: string, isGone: boolean) {
    if (isGone) {
      fetched = fetched.filter(({ userId }) => userId !== user)
      named = named?.filter(({ userId }) => userId !== user)
    }
    await reload()
  }
</script>

{#if chat.access.can(conversation, 'invite')}<button
    class="main"
    onclick={() => {
      adding = true
    }}
  >
    {t('members.add')}
  </button>{/if}
{#if !isAdmin && group.kind === 'channel'}
  <p class="small soft">{t('members.hidden')}</p>
{:else if group.memberCount >= FINDABLE_MIN || query}
  <input
    type="search"
    bind:value={query}
    placeholder={t('members.find')}
    aria-label={t('members.find')}
    autocapitalize="none"
    spellcheck="false"
  />
{/if}
<ul>
  {#each members.slice(0, limit) as member (member.userId)}
    <MemberRow
      {chat}
      {conversation}
      {group}
      {member}
      changed={(isGone) => changed(member.userId, isGone)}
    />
  {:else}<li class="soft">
      {loading ? t('log.loading') : awaitsNames ? t('members.searching') : t('members.none')}
    </li>{/each}
</ul>
{#if prefix && isPaged && group.memberCount > NAMED_MAX}
  <p class="small soft">{t('members.partlySearched', { count: NAMED_MAX })}</p>
{/if}
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}
{#if members.length > limit || (isPaged && next)}<button onclick={showMore} disabled={loading}>
    {t('members.more')}
  </button>{/if}

{#if adding}
  <PeopleDialog
    {chat}
    title={t('members.add')}
    action={t('members.addAction')}
    harmless
    run={add}
    exclude={group.members.map(({ userId }) => userId)}
    close={() => {
      adding = false
    }}
  />
{/if}
