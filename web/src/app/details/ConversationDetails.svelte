<!-- Dialog with the details of a direct conversation, group or channel. Each subject is a section. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import ContactSection from './ContactSection.svelte'
  import GroupSection from './GroupSection.svelte'
  import Sheet from '../../ui/Sheet.svelte'

  const { chat, conversation, close }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
</script>

<Sheet title={conversation.title} {close}>
  {#if conversation.peer.kind === 'direct'}
    <ContactSection {chat} {conversation} />
  {:else}
    <GroupSection {chat} {conversation} {close} />
  {/if}
</Sheet>
