<!-- Says why an encrypted conversation sends nothing, and offers the ways to resume. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import Encryption from './Encryption.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { formatList } from '../format'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  /** `users` are those that were named when it opened. A user whose devices change later still pauses sending. */
  let dialog = $state.raw<{ kind: 'compare' | 'unverify'; users: string[] } | undefined>()
  const close = () => { dialog = undefined }
  const describe = (users: string[]) => ({ count: users.length, names: formatList(users.map((user) => chat.labelOf(user))) })
  const unverify = (users: string[]) => chat.attempt(() => Promise.all(users.map((user) => chat.client.unverify(user))))
</script>

{#if conversation.pausedBy && !conversation.left}
  {@const users = conversation.pausedBy}
  <div class="banner">
    <span class="problem"><Icon name="warning" /></span>
    <p role="alert">{t('pause.reason', describe(users))}</p>
    <div>
      <button class="main" onclick={() => { dialog = { kind: 'compare', users } }}>{t('pause.compare')}</button>
      <button class="outlined" onclick={() => { dialog = { kind: 'unverify', users } }}>{t('pause.sendAnyway')}</button>
    </div>
  </div>
{:else if conversation.encryptionRequested && conversation.encryptionStalled && !conversation.encrypted}
  <div class="banner"><Icon name="lock" /><p role="status">{t('encryption.stalled')}</p></div>
{/if}
{#if dialog?.kind === 'compare'}
  <Encryption {chat} {conversation} user={dialog.users[0]} {close} />
{:else if dialog}
  {@const { users } = dialog}
  <Confirm title={t('pause.sendAnywayTitle')} action={t('pause.sendAnyway')} confirm={() => unverify(users)} {close}>
    <p>{t('pause.sendAnywayConsequences', describe(users))}</p>
  </Confirm>
{/if}

<style>
  .banner {
    display: flex; flex-wrap: wrap; align-items: center; gap: 0.5rem 0.7rem; padding: 0.7rem 1.1rem;
    border-bottom: 1px solid var(--line); background: var(--raised); font-size: 0.9rem;
  }
  p { flex: 1 1 15rem; min-width: 0; max-height: 8rem; overflow: clip; overflow-wrap: anywhere; }
  .banner div { display: flex; flex-wrap: wrap; gap: 0.4rem; }
</style>
