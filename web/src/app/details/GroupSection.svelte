<!-- The name, members and roles of a group or channel. Offers only the actions that the user may take. -->
<script lang="ts">
  import type { Conversation, Group, Role } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { NAME_LENGTH_MAX } from '../format'
  import Section from '../../ui/Section.svelte'
  import { t } from '../i18n'

  const { chat, conversation, close }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
  const ROLES: Role[] = ['member', 'admin', 'owner']
  const name = $derived(conversation.peer.name)
  const { client } = $derived(chat)
  let group = $state.raw<Group | undefined>()
  let title = $state('')
  let newcomers = $state('')
  let problem = $state('')
  const ownRole = $derived<Role>(group?.role ?? 'member')
  const canManage = $derived(ownRole !== 'member')

  async function runAndReload(call: () => Promise<unknown>) {
    problem = await chat.attempt(async () => {
      await call()
      group = await client.getGroup(name)
      title = group.name
    })
  }
  async function leave() {
    problem = await chat.attempt(() => client.leaveGroup(name))
    if (!problem) { close(); chat.show(undefined) }
  }
  async function add(event: SubmitEvent) {
    event.preventDefault()
    await runAndReload(() => client.addMembers(name, newcomers.split(/[\s,;]+/).filter(Boolean)))
    if (!problem) newcomers = ''
  }
  async function rename(event: SubmitEvent) {
    event.preventDefault()
    await runAndReload(() => client.renameGroup(name, title.trim()))
  }
  void runAndReload(() => Promise.resolve())
</script>

<Section title={t('group.title')}>
  {#if canManage}
    <form onsubmit={rename}>
      <label class="sr-only" for="group-name">{t('group.name')}</label>
      <input id="group-name" bind:value={title} maxlength={NAME_LENGTH_MAX} required />
      <button disabled={title.trim() === group?.name}>{t('group.rename')}</button>
    </form>
    <form onsubmit={add}>
      <label class="sr-only" for="newcomers">{t('group.newMembers')}</label>
      <input id="newcomers" bind:value={newcomers} placeholder={t('group.newMembersPlaceholder')} autocapitalize="none" spellcheck="false" required />
      <button>{t('group.add')}</button>
    </form>
  {/if}
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  {#if group?.kind === 'channel'}<p class="small soft">{t('group.channelMembers', { count: group.memberCount })}</p>{/if}
  <ul>
    {#each group?.members ?? [] as { userId, role } (userId)}
      <li>
        <bdi class="cut">{userId === chat.me ? t('group.you') : userId}</bdi>
        {#if ownRole === 'owner' && userId !== chat.me}
          <select value={role} onchange={(event) => runAndReload(() => client.setRole(name, userId, event.currentTarget.value as Role))} aria-label={t('group.roleOf', { name: userId })}>
            {#each ROLES as option (option)}<option value={option}>{t(`group.roleOption.${option}`)}</option>{/each}
          </select>
        {:else}<span class="small soft">{t(`group.role.${role}`)}</span>{/if}
        {#if userId !== chat.me && (ownRole === 'owner' || (canManage && role === 'member'))}
          <button class="bad" onclick={() => runAndReload(() => client.removeMember(name, userId))} aria-label={t('group.removeMember', { name: userId })}>{t('group.remove')}</button>
        {/if}
      </li>
    {/each}
  </ul>
  <button class="bad" onclick={leave}>{conversation.kind === 'channel' ? t('group.leaveChannel') : t('group.leave')}</button>
</Section>

<style>
  form { display: flex; gap: 0.5rem; }
  input { flex: 1; min-width: 0; }
  ul { display: grid; gap: 0.4rem; }
  li { display: flex; align-items: center; gap: 0.6rem; min-height: 2.4rem; }
  bdi { flex: 1; }
</style>
