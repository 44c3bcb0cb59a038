<!-- A button that replaces the user's identity key, after asking. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  let isAsking = $state(false)
</script>

<button
  class="bad"
  onclick={() => {
    isAsking = true
  }}
>
  {t('approval.reset')}
</button>
{#if isAsking}
  <Confirm
    title={t('approval.resetTitle')}
    action={t('approval.resetAction')}
    confirm={() => chat.notices.attempt(chat.client.identity.reset)}
    close={() => {
      isAsking = false
    }}
  >
    <p>{t('approval.resetConsequences')}</p>
  </Confirm>
{/if}
