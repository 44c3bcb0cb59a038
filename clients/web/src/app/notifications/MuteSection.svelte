<!-- Mutes a conversation, on all of the user's devices. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Section from '../../ui/Section.svelte'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const stored = $derived(conversation.muted ?? false)
  let muted = $derived(stored)
  let problem = $state('')

  async function change(value: boolean) {
    muted = value
    problem = await chat.attempt(() => (value ? chat.client.mute(conversation.peer) : chat.client.unmute(conversation.peer)))
    if (problem) muted = stored
  }
</script>

<Section title={t('notifications.title')}>
  <label><input type="checkbox" bind:checked={() => muted, change} /> {t('notifications.mute')}</label>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
</Section>

<style>
  label { display: flex; align-items: center; gap: 0.6rem; }
</style>
