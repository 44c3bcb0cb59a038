<!-- The users who are banned from a group or channel. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import PeopleDialog from './PeopleDialog.svelte'
  import UserRow from '../common/UserRow.svelte'
  import { PAGE_SIZE } from './members'
  import { t } from '../i18n'

  const { chat, groupId, reload }: { chat: Chat; groupId: string; reload: () => Promise<void> } =
    $props()
  let users = $state.raw<string[]>()
  let next = $state<string | null>(null)
  let banning = $state(false)
  let problem = $state('')

  async function load(after?: string | null) {
    const earlier = after ? (users ?? []) : []
    problem = await chat.notices.attempt(async () => {
      const page = await chat.client.groups.listBans(groupId, { after, limit: PAGE_SIZE })
      users = [...earlier, ...page.users]
      next = page.next
    })
  }
  async function ban(chosen: string[]) {
    try {
      for (const user of chosen) await chat.client.groups.ban(groupId, user)
    } finally {
      await Promise.all([load(), reload()])
    }
  }
  async function unban(user: string) {
    problem = await chat.notices.attempt(() => chat.client.groups.unban(groupId, user))
    if (!problem) users = users?.filter((other) => other !== user)
  }
  void load()
</script>

<p class="small soft">{t('bans.about')}</p>
<button
  class="main"
  onclick={() => {
    banning = true
  }}
>
  {t('bans.add')}
</button>
{#if users}
  <ul>
    {#each users as user (user)}
      <li>
        <UserRow {chat} {user}>
          <button
            onclick={() => unban(user)}
            aria-label={t('bans.liftFor', { name: chat.labelOf(user) })}
          >
            {t('bans.lift')}
          </button>
        </UserRow>
      </li>
    {:else}{#if !next}<li class="soft">{t('bans.none')}</li>{/if}{/each}
  </ul>
{/if}
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}
{#if next}<button onclick={() => load(next)}>{t('members.more')}</button>{/if}

{#if banning}
  <PeopleDialog
    {chat}
    title={t('bans.add')}
    action={t('members.action.ban')}
    explanation={t('bans.effect')}
    run={ban}
    exclude={[chat.me, ...(users ?? [])]}
    close={() => {
      banning = false
    }}
  />
{/if}
