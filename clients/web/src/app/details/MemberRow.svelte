<!-- One member, with what the user may do to them. -->
<script lang="ts">
  import type { Conversation, Group, Member, Role } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { onEscape } from '../../ui/escape'
  import Icon from '../../ui/Icon.svelte'
  import { revealMenu } from '../../ui/menu'
  import UserRow from '../common/UserRow.svelte'
  import { outranks, ROLES } from './members'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    conversation: Conversation
    group: Group
    member: Member
    changed: (isGone: boolean) => Promise<void>
  }
  const { chat, conversation, group, member, changed }: Props = $props()
  const { userId, role } = $derived(member)
  const name = $derived(chat.labelOf(userId))
  const mayRemove = $derived(chat.access.can(conversation, 'remove'))
  const mayBan = $derived(chat.access.can(conversation, 'moderate'))
  let open = $state(false)
  let more = $state<HTMLElement>()
  let asking = $state<'remove' | 'ban' | 'owner'>()
  let problem = $state('')

  function run(action: 'remove' | 'ban' | Role): Promise<string> {
    return chat.notices.attempt(async () => {
      if (action === 'remove') await chat.client.groups.removeMember(group.groupId, userId)
      else if (action === 'ban') await chat.client.groups.ban(group.groupId, userId)
      else await chat.client.groups.setRole(group.groupId, userId, action)
      await changed(action === 'remove' || action === 'ban')
    })
  }
  async function choose(action: 'remove' | 'ban' | Role) {
    open = false
    more?.focus()
    if (action === 'admin' || action === 'member') problem = await run(action)
    else asking = action
  }
  function dismiss(): boolean {
    if (!open) return false
    open = false
    more?.focus()
    return true
  }
</script>

<li {@attach onEscape(dismiss)}>
  <UserRow {chat} user={userId} note={t('members.note', { role, own: userId === chat.me })}>
    {#if userId !== chat.me && (mayRemove || mayBan) && outranks(group.role, role)}
      <button
        class="icon"
        bind:this={more}
        onclick={() => {
          open = !open
        }}
        aria-expanded={open}
        aria-label={t('members.manage', { name })}
      >
        <Icon name="more" />
      </button>
    {/if}
  </UserRow>
  {#if open}
    <div {@attach revealMenu}>
      {#each group.role === 'owner' ? ROLES.filter((other) => other !== role) : [] as other (other)}
        <button onclick={() => choose(other)}>{t(`members.make.${other}`)}</button>
      {/each}
      {#if mayRemove}<button class="bad" onclick={() => choose('remove')}>
          {t('members.action.remove')}
        </button>{/if}
      {#if mayBan}<button class="bad" onclick={() => choose('ban')}>
          {t('members.action.ban')}
        </button>{/if}
    </div>
  {/if}
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  {#if asking}
    {@const action = asking}
    <Confirm
      title={t(`members.ask.${action}`, { name })}
      action={t(`members.action.${action}`)}
      confirm={() => run(action)}
      close={() => {
        asking = undefined
      }}
    >
      <p>{t(`members.effect.${action}`, { kind: group.kind })}</p>
    </Confirm>
  {/if}
</li>

<style>
  div {
    display: flex;
    flex-wrap: wrap;
    margin-bottom: 0.4rem;
    scroll-margin-block: 0.5rem;
    padding: 0.25rem;
    border: 1px solid var(--line);
    border-radius: var(--round);
  }
</style>
