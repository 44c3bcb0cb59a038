<!-- The picture of a conversation: the group's own, or that of the one person on the other side. -->
<script lang="ts">
  import type { ComponentProps } from 'svelte'
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { counterpartOf } from '../state/access.svelte'
  import Avatar from './Avatar.svelte'

  interface Props extends Pick<ComponentProps<typeof Avatar>, 'size' | 'online'> {
    chat: Chat
    conversation: Conversation
  }
  const { chat, conversation, ...rest }: Props = $props()
  const user = $derived(conversation.avatar ? undefined : counterpartOf(conversation))
  $effect(() => chat.people.loadGroupAvatar(conversation))
</script>

<Avatar
  {user}
  name={chat.titles.of(conversation)}
  group={!user}
  picture={chat.people.groupAvatarUrl(conversation)}
  {...rest}
/>
