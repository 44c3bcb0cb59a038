<!-- The other user of a direct conversation. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import Avatar from '../common/Avatar.svelte'
  import type { Chat } from '../chat.svelte'
  import Section from '../../ui/Section.svelte'
  import { formatPresence } from '../format'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const { name } = $derived(conversation.peer)
</script>

<Section title={t('contact.title')}>
  <div>
    <Avatar name={conversation.title} />
    <p class="cut"><bdi>{name}</bdi><br /><span class="small soft">{chat.online ? formatPresence(chat.presence[name]) : ''}</span></p>
  </div>
</Section>

<style>
  div { display: flex; align-items: center; gap: 0.8rem; }
</style>
