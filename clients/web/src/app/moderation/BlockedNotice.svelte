<!-- Replaces the composer in the conversation with a blocked user. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'

  const { chat, user }: { chat: Chat; user: string } = $props()
  const unblock = () =>
    chat.client.blocks.remove(user).catch((error: unknown) => chat.notices.showError(error))
</script>

<div class="composer-notice">
  <p>{t('block.notice')}</p>
  <button class="main" onclick={unblock}>{t('block.unblock')}</button>
</div>
