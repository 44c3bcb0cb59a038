<!-- The users whom this user has blocked. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import UserRow from '../common/UserRow.svelte'
  import { PAGE_SIZE } from '../details/members'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  let limit = $state(PAGE_SIZE)
  let problem = $state('')

  async function unblock(user: string) {
    problem = await chat.notices.attempt(() => chat.client.blocks.remove(user))
  }
  $effect(() => chat.access.refreshBlocked())
</script>

<p class="small soft">{t('block.about')}</p>
<ul>
  {#each chat.access.blocked.slice(0, limit) as user (user)}
    <li>
      <UserRow {chat} {user}>
        <button
          onclick={() => unblock(user)}
          aria-label={t('block.unblockName', { name: chat.labelOf(user) })}
        >
          {t('block.unblock')}
        </button>
      </UserRow>
    </li>
  {:else}<li class="soft">{t('block.none')}</li>{/each}
</ul>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}
{#if chat.access.blocked.length > limit}<button
    onclick={() => {
      limit += PAGE_SIZE
    }}
  >
    {t('members.more')}
  </button>{/if}
