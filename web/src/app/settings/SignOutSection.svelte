<!-- This browser's connection, and signing out of it. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Section from '../../ui/Section.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const transport = $derived(chat.connection.transport === 'webtransport' ? 'WebTransport' : 'WebSocket')
</script>

<Section title={t('signOut.title')}>
  <p class="small soft">{t('signOut.consequences', { waiting: chat.waiting.length })}</p>
  <p class="small soft">{chat.online ? t('signOut.connected', { transport }) : t('signOut.notConnected')}</p>
  <button class="bad" onclick={() => chat.client.signOut()}>{t('signOut.action')}</button>
</Section>
