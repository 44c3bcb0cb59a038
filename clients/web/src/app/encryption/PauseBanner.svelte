<!--
  Says why a conversation that is encrypted, or is to be, sends nothing and how to resume. It also warns
  of an unapproved device, which may be this one.
-->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import Lazy from '../common/Lazy.svelte'
  import { dialogs } from '../lazy-modules'
  import Icon from '../../ui/Icon.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import { formatList, formatProblem } from '../format'
  import { observe } from '../common/observe'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  /**
   * The open dialog, if any.
   *
   * `users` are the users that the banner named when the dialog opened, and the dialog applies only
   * to them. If another user starts to pause the conversation while the dialog is open, sending
   * stays paused for that reason.
   */
  let dialog = $state.raw<
    { kind: 'compare' | 'unverify'; users: string[] } | { kind: 'devices' } | undefined
  >()
  // svelte-ignore state_referenced_locally (a banner belongs to one conversation)
  const verifications = observe(chat.client.encryption.verifications(conversation.peer))
  // svelte-ignore state_referenced_locally (there is one client)
  const identity = observe(chat.client.identity)
  const isOther = (user: string) => user !== chat.client.userId
  const hasChanged = (user: string) =>
    verifications().members.some(({ userId, state }) => userId === user && state === 'changed')
  const dismiss = () =>
    chat.client.encryption
      .dismissWarnings(conversation.peer)
      .catch((error: unknown) => chat.notices.showError(error))
  const cancel = () =>
    chat.client.encryption
      .cancel(conversation.peer)
      .catch((error: unknown) => chat.notices.showError(error))
  const isRequested = $derived(conversation.encryptionRequested && !conversation.encrypted)
  const close = () => {
    dialog = undefined
  }
  const describe = (users: string[]) => ({
    count: users.length,
    names: formatList(users.map((user) => chat.labelOf(user))),
  })
  const unverify = (users: string[]) =>
    chat.notices.attempt(() =>
      Promise.all(users.map((user) => chat.client.encryption.unverify(user))),
    )
</script>

{#if chat.notices.encryptionBlocked && (conversation.encrypted || isRequested)}
  <div class="banner">
    <span class="problem"><Icon name="warning" /></span>
    <p role="alert">{formatProblem(chat.notices.encryptionBlocked)}</p>
  </div>
{:else if conversation.pausedBy && !conversation.left}
  {@const users = conversation.pausedBy.filter(isOther)}
  {@const changed = users.filter(hasChanged)}
  {@const unapproved = users.filter((user) => !hasChanged(user))}
  {@const isOwn = !conversation.pausedBy.every(isOther)}
  <div class="banner">
    <span class="problem"><Icon name="warning" /></span>
    <p role="alert">
      {t('pause.title')}
      {#if changed.length > 0}{t('pause.changed', describe(changed))}{/if}
      {#if unapproved.length > 0}{t('pause.unapproved', describe(unapproved))}{/if}
      {#if isOwn}{t('pause.own')}{/if}
    </p>
    <div>
      {#if changed.length > 0}<button
          class="main"
          onclick={() => {
            dialog = { kind: 'compare', users: changed }
          }}
        >
          {t('pause.compare')}
        </button>{/if}
      {#if isOwn}<button
          class="main"
          onclick={() => {
            dialog = { kind: 'devices' }
          }}
        >
          {t('pause.reviewDevices')}
        </button>{/if}
      {#if users.length > 0}<button
          class="outlined"
          onclick={() => {
            dialog = { kind: 'unverify', users }
          }}
        >
          {t('pause.sendAnyway')}
        </button>{/if}
    </div>
  </div>
{:else if conversation.unapprovedDevices}
  {@const users = [...new Set(conversation.unapprovedDevices.map(({ user }) => user))]}
  <div class="banner">
    <span class="problem"><Icon name="warning" /></span>
    <p role="alert">{t('pause.wasHere', describe(users))}</p>
    <button class="outlined" onclick={dismiss}>{t('pause.dismiss')}</button>
  </div>
{:else if conversation.encrypted && !conversation.left && identity().approvalCode}
  <div class="banner">
    <p>{t('approval.reminder')}</p>
    <button
      class="outlined"
      onclick={() => {
        dialog = { kind: 'devices' }
      }}
    >
      {t('approval.start')}
    </button>
  </div>
{:else if isRequested && conversation.encryptionRefused}
  <div class="banner">
    <span class="problem"><Icon name="warning" /></span>
    <p role="alert">
      {t('encryption.refused', { reason: formatProblem(conversation.encryptionRefused) })}
    </p>
    <button class="outlined" onclick={cancel}>{t('encryption.cancel')}</button>
  </div>
{:else if isRequested && conversation.encryptionStalled}
  <div class="banner">
    <Icon name="lock" />
    <p role="status">{t('encryption.stalled')}</p>
    <button class="outlined" onclick={cancel}>{t('encryption.cancel')}</button>
  </div>
{/if}
{#if dialog?.kind === 'compare'}
  {@const user = dialog.users[0]}
  <Lazy source={dialogs} {close}>
    {#snippet children({ Encryption })}<Encryption {chat} {conversation} {user} {close} />{/snippet}
  </Lazy>
{:else if dialog?.kind === 'devices'}
  <Lazy source={dialogs} {close}>
    {#snippet children({ DevicesSection })}<Sheet title={t('devices.title')} {close}>
        <DevicesSection {chat} />
      </Sheet>{/snippet}
  </Lazy>
{:else if dialog}
  {@const { users } = dialog}
  <Confirm
    title={t('pause.sendAnywayTitle')}
    action={t('pause.sendAnyway')}
    confirm={() => unverify(users)}
    {close}
  >
    <p>{t('pause.sendAnywayConsequences', describe(users))}</p>
  </Confirm>
{/if}

<style>
  .banner {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 0.5rem 0.7rem;
    padding: 0.7rem 1.1rem;
    border-bottom: 1px solid var(--line);
    background: var(--raised);
    font-size: 0.9rem;
  }
  p {
    flex: 1 1 15rem;
    min-width: 0;
    max-height: 8rem;
    overflow: clip;
    overflow-wrap: anywhere;
  }
  .banner div {
    display: flex;
    flex-wrap: wrap;
    gap: 0.4rem;
  }
</style>
