<!-- Dialog for a group's members and roles. Offers only the actions that the user may take. -->
<script lang="ts">
  import type { Conversation, Group, Role } from '@synod/sdk'
  import type { Chat } from './chat.svelte'
  import { NAME_LENGTH_MAX } from './format'
  import Sheet from './Sheet.svelte'

  const { chat, conversation, close }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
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

<Sheet title={conversation.title} {close}>
  {#if canManage}
    <form onsubmit={rename}>
      <label class="sr-only" for="group-name">Group name</label>
      <input id="group-name" bind:value={title} maxlength={NAME_LENGTH_MAX} required />
      <button disabled={title.trim() === group?.name}>Rename</button>
    </form>
    <form onsubmit={add}>
      <label class="sr-only" for="newcomers">New members</label>
      <input id="newcomers" bind:value={newcomers} placeholder="Names" autocapitalize="none" spellcheck="false" required />
      <button>Add</button>
    </form>
  {/if}
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  {#if group?.kind === 'channel'}<p class="small soft">Members: {group.memberCount}. Only owners and admins are listed.</p>{/if}
  <ul>
    {#each group?.members ?? [] as { userId, role } (userId)}
      <li>
        <bdi class="cut">{userId === chat.me ? 'You' : userId}</bdi>
        {#if ownRole === 'owner' && userId !== chat.me}
          <select value={role} onchange={(event) => runAndReload(() => client.setRole(name, userId, event.currentTarget.value as Role))} aria-label="Role of {userId}">
            <option value="member">Member</option><option value="admin">Admin</option><option value="owner">Owner</option>
          </select>
        {:else}<span class="small soft">{role}</span>{/if}
        {#if userId !== chat.me && (ownRole === 'owner' || (canManage && role === 'member'))}
          <button class="bad" onclick={() => runAndReload(() => client.removeMember(name, userId))} aria-label="Remove {userId}">Remove</button>
        {/if}
      </li>
    {/each}
  </ul>
  <button class="bad" onclick={leave}>Leave the {conversation.kind === 'channel' ? 'channel' : 'group'}</button>
</Sheet>

<style>
  form { display: flex; gap: 0.5rem; margin-bottom: 0.6rem; }
  input { flex: 1; min-width: 0; }
  ul { display: grid; gap: 0.4rem; margin: 0.8rem 0; }
  li { display: flex; align-items: center; gap: 0.6rem; min-height: 2.4rem; }
  bdi { flex: 1; }
</style>
