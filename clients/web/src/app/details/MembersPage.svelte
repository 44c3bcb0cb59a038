<!-- The members of a group or channel. A channel's ordinary members are fetched in pages, and only by owners and admins. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { isValidId, type Group, type Member } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import MemberRow from './MemberRow.svelte'
  import PeopleDialog from './PeopleDialog.svelte'
  import { byRole, cursorBefore, PAGE_SIZE } from './members'
  import { t } from '../i18n'

  const { chat, group, reload }: { chat: Chat; group: Group; reload: () => Promise<void> } =
    $props()
  const FIND_DELAY_MS = 250
  const canManage = $derived(group.role !== 'member')
  const isPaged = $derived(group.kind === 'channel' && canManage)
  let query = $state('')
  let limit = $state(PAGE_SIZE)
  let fetched = $state.raw<Member[]>([])
  let next = $state<string | null>(null)
  let loading = $state(false)
  let adding = $state(false)
  let problem = $state('')
  let requests = 0
  const prefix = $derived(query.trim())
  const members = $derived.by(() => {
    const known = new Set(group.members.map(({ userId }) => userId))
    const others = isPaged
      ? fetched
          .filter(({ userId }) => !known.has(userId))
          .map(({ userId }): Member => ({ userId, role: 'member' }))
      : []
    return [...byRole(group.members), ...others].filter(({ userId }) => userId.startsWith(prefix))
  })

  /** Fetches the page after `after`, or without it the first one. */
  async function fetchPage(after?: string) {
    const request = (requests += 1)
    const wanted = prefix
    loading = true
    const failure = await chat.attempt(async () => {
      const page =
        wanted && !isValidId(`${wanted}a`)
          ? { members: [], next: null }
          : await chat.client.listMembers(group.groupId, {
              after: after ?? cursorBefore(wanted),
              limit: PAGE_SIZE,
            })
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
    await chat.client.addMembers(group.groupId, users)
    await Promise.all([reload(), isPaged && fetchPage()])
  }
  async function changed(user: string, isGone: boolean) {
    if (isGone) fetched = fetched.filter(({ userId }) => userId !== user)
    await reload()
  }
</script>

{#if canManage}<button
    class="main"
    onclick={() => {
      adding = true
    }}
  >
    {t('members.add')}
  </button>{/if}
{#if !canManage && group.kind === 'channel'}
  <p class="small soft">{t('members.hidden')}</p>
{:else if group.memberCount > PAGE_SIZE || query}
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
    <MemberRow {chat} {group} {member} changed={(isGone) => changed(member.userId, isGone)} />
  {:else}<li class="soft">{loading ? t('log.loading') : t('members.none')}</li>{/each}
</ul>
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
