<!-- This browser's connection, and signing out of it. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Section from '../../ui/Section.svelte'
  import SignOutDialog from './SignOutDialog.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  let isAsking = $state(false)
  const transport = $derived(
    chat.connection.state.transport === 'webtransport' ? 'WebTransport' : 'WebSocket',
  )
</script>

<Section title={t('signOut.title')}>
  <p class="small soft">
    {chat.connection.online ? t('signOut.connected', { transport }) : t('signOut.notConnected')}
  </p>
  <button
    class="bad"
    onclick={() => {
      isAsking = true
    }}
  >
    {t('signOut.action')}
  </button>
</Section>
{#if isAsking}<SignOutDialog
    {chat}
    close={() => {
      isAsking = false
    }}
  />{/if}
