<!-- The title of a group, or the name and id of the other user, on one line. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import UserName from './UserName.svelte'

  const { conversation }: { conversation: Pick<Conversation, 'peer' | 'title'> } = $props()
</script>

{#if conversation.peer.kind === 'direct'}<UserName user={conversation.peer.name} />{:else}<bdi>
    {conversation.title}
  </bdi>{/if}
