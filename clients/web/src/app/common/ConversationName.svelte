<!-- The title of a conversation, on one line. With `withMembers`, the people in a small managed group follow it. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import UserName from './UserName.svelte'

  interface Props {
    chat: Chat
    conversation: Conversation
    withMembers?: boolean
  }
  const { chat, conversation, withMembers = false }: Props = $props()
  const { peer } = $derived(conversation)
  const chosen = $derived(chat.titles.chosen(conversation))
  const members = $derived(withMembers && !chosen ? chat.titles.membersBeside(conversation) : '')
</script>

{#if peer.kind === 'direct' && !chosen}
  <UserName user={peer.name} />
{:else}
  <bdi>{chosen ?? chat.titles.of(conversation)}</bdi>
  {#if members}<span class="soft">· <bdi>{members}</bdi></span>{/if}
{/if}

<style>
  span {
    font-weight: 400;
  }
</style>
