<!-- Blocks the other user of a direct conversation after asking, or unblocks them. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { t } from '../i18n'

  const { chat, user }: { chat: Chat; user: string } = $props()
  const name = $derived(chat.labelOf(user))
  const isBlocked = $derived(chat.access.blocked.includes(user))
  let asking = $state(false)
  let problem = $state('')

  async function toggle() {
    asking = !isBlocked
    problem = asking ? '' : await chat.notices.attempt(() => chat.client.blocks.remove(user))
  }
  $effect(() => chat.access.refreshBlocked())
</script>

<div class="sheet-actions">
  <button class:bad={!isBlocked} onclick={toggle}>
    {isBlocked ? t('block.unblockUser') : t('block.open')}
  </button>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
</div>
{#if asking}
  <Confirm
    title={t('block.ask', { name })}
    action={t('block.action')}
    confirm={() => chat.notices.attempt(() => chat.client.blocks.add(user))}
    close={() => {
      asking = false
    }}
  >
    <p>{t('block.effect')}</p>
  </Confirm>
{/if}
