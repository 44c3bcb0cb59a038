<!-- The other user of a direct conversation. The dialog's title is their display name. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import Avatar from '../common/Avatar.svelte'
  import type { Chat } from '../chat.svelte'
  import { formatPresence } from '../format'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const user = $derived(conversation.peer.name)
</script>

<div>
  <Avatar {user} size="large" />
  <p>
    <bdi dir="ltr">@{user}</bdi><br /><span class="small soft">
      {chat.connection.online ? formatPresence(chat.presence.of(user)) : ''}
    </span>
  </p>
</div>

<style>
  div {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    margin-bottom: 0.8rem;
    overflow-wrap: anywhere;
  }
</style>
