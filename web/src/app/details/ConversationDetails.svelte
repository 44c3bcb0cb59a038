<!-- Dialog with the details of a direct conversation, group or channel. A subject is a `SheetPage`, or a short `Section` of the overview. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import ContactSection from './ContactSection.svelte'
  import GroupSection from './GroupSection.svelte'
  import PagedSheet from '../../ui/PagedSheet.svelte'
  import { t } from '../i18n'

  const { chat, conversation, close }: { chat: Chat; conversation: Conversation; close: () => void } = $props()
</script>

<PagedSheet title={chat.titleOf(conversation)} backLabel={t('settings.back')} {close}>
  {#if conversation.peer.kind === 'direct'}
    <ContactSection {chat} {conversation} />
  {:else}
    <GroupSection {chat} {conversation} {close} />
  {/if}

  <!-- Subjects of every kind of conversation. -->

</PagedSheet>
