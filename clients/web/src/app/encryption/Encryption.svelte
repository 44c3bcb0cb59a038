<!-- Dialog that enables encryption, or verifies the members of an encrypted conversation. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import ApprovalCode from './ApprovalCode.svelte'
  import Avatar from '../common/Avatar.svelte'
  import type { Chat } from '../chat.svelte'
  import SafetyNumber from './SafetyNumber.svelte'
  import { revealMenu } from '../../ui/menu'
  import Sheet from '../../ui/Sheet.svelte'
  import RevealId from '../common/RevealId.svelte'
  import UserName from '../common/UserName.svelte'
  import { observe } from '../common/observe'
  import { formatProblem } from '../format'
  import { t } from '../i18n'

  /** In a group, `user` is the member whose safety number is shown at first. */
  const {
    chat,
    conversation,
    user,
    close,
  }: { chat: Chat; conversation: Conversation; user?: string | undefined; close: () => void } =
    $props()
  let problem = $state('')
  let busy = $state(false)
  let expanded = $derived(user)
  const { peer, encrypted, encryptionRequested, encryptionRefused } = $derived(conversation)
  const name = $derived(peer.kind === 'direct' ? chat.nameOf(peer.name) : '')
  // svelte-ignore state_referenced_locally (a dialog belongs to one conversation)
  const verifications = observe(chat.client.encryption.verifications(conversation.peer))
  const { members, loading } = $derived(verifications())
  // svelte-ignore state_referenced_locally (there is one client)
  const identity = observe(chat.client.identity)

  async function enable() {
    busy = true
    // Show no error if the request is cancelled, because the user cancelled it themselves.
    problem = await chat.notices.attempt(() => chat.client.encryption.enable(peer), {
      encryption_cancelled: '',
    })
    busy = false
  }
  const cancel = () =>
    chat.client.encryption.cancel(peer).catch((error: unknown) => chat.notices.showError(error))
</script>

<Sheet title={encrypted ? t('encryption.titleOn') : t('encryption.titleOff')} {close}>
  <div class="about">
    {#if encrypted}
      <p>{peer.kind === 'group' ? t('encryption.onGroup') : t('encryption.onDirect', { name })}</p>
      {#if identity().approvalCode}
        <ApprovalCode {chat} status={identity()} />
      {:else if members.length === 0}
        {#if !loading}<p class="soft">{t('encryption.waitingForKeys')}</p>{/if}
      {:else if peer.kind === 'direct'}
        {#each members.filter(({ userId }) => userId === peer.name) as member (member.userId)}<SafetyNumber
            {chat}
            {conversation}
            {member}
          />{/each}
      {:else}
        <p class="soft">{t('verification.chooseMember')}</p>
        <ul>
          {#each members as member (member.userId)}
            {@const isExpanded = expanded === member.userId}
            <li>
              <button
                aria-expanded={isExpanded}
                onclick={() => {
                  expanded = isExpanded ? undefined : member.userId
                }}
              >
                <Avatar user={member.userId} size="small" />
                <span class="cut">
                  <RevealId user={member.userId}><UserName user={member.userId} /></RevealId>
                </span>
                <span class="small {member.state}">{t(`verification.state.${member.state}`)}</span>
              </button>
              {#if isExpanded}<div class="about member" {@attach revealMenu}>
                  <SafetyNumber {chat} {conversation} {member} />
                </div>{/if}
            </li>
          {/each}
        </ul>
      {/if}
    {:else if encryptionRequested}
      {#if encryptionRefused}
        <p class="problem" role="alert">
          {t('encryption.refused', { reason: formatProblem(encryptionRefused) })}
        </p>
      {:else}
        <p role="status">
          {conversation.encryptionStalled ? t('encryption.stalled') : t('encryption.settingUp')}
        </p>
      {/if}
      <p class="soft">{t('encryption.afterCancel')}</p>
      <button class="outlined" onclick={cancel}>{t('encryption.cancel')}</button>
    {:else}
      <p>
        {peer.kind === 'group' ? t('encryption.offerGroup') : t('encryption.offerDirect', { name })}
      </p>
      <p class="soft">{t('encryption.limits')}</p>
      {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
      <button class="main" onclick={enable} disabled={busy}>{t('encryption.enable')}</button>
    {/if}
  </div>
</Sheet>

<style>
  .about {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.9rem;
    overflow-wrap: anywhere;
  }
  li > button {
    display: flex;
    align-items: center;
    gap: 0.7rem;
    width: calc(100% + 1rem);
    margin-inline: -0.5rem;
    padding-inline: 0.5rem;
  }
  li .small {
    flex: none;
    margin-inline-start: auto;
  }
  .member {
    margin-top: 0.4rem;
  }
  li:not(:last-child) .member {
    margin-bottom: 0.4rem;
    padding-bottom: 0.9rem;
    border-bottom: 1px solid var(--line);
  }
  .unverified {
    color: var(--soft);
  }
  .verified {
    color: var(--good);
  }
  .changed,
  .unapproved {
    color: var(--bad);
  }
</style>
