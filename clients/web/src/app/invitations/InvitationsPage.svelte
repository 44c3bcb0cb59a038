<!-- Creates, copies and revokes invitation links. The cluster does not list them, so only this browser's are shown. -->
<script lang="ts">
  import type { Conversation, Invitation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { formatDuration } from '../format'
  import { invitationLink, invitationToken } from './link'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const linkOf = (token: string) => invitationLink(chat.host.invitationUrl ?? '', token)
  const DAY = 86_400
  const LIFETIMES = [3_600, DAY, 7 * DAY, 30 * DAY]
  const groupId = $derived(conversation.peer.name)
  let ttlSeconds = $state(7 * DAY)
  let invitations = $state.raw<Invitation[]>([])
  let copied = $state('')
  /**
   * The link that the open "revoke" dialog is about. If `isPasted` is set, the user enters the link
   * in the dialog.
   */
  let revoking = $state<{ link: string; isPasted: boolean }>()
  let status = $state('')
  let problem = $state('')
  let busy = $state(false)

  async function load() {
    invitations = await chat.client.invitations.list(groupId)
  }
  async function create(event: SubmitEvent) {
    event.preventDefault()
    busy = true
    status = ''
    problem = await chat.notices.attempt(() =>
      chat.client.invitations.create(groupId, { ttlSeconds }).then(load),
    )
    busy = false
  }
  async function copy(token: string) {
    try {
      await navigator.clipboard.writeText(linkOf(token))
      copied = token
      status = t('invitations.copiedStatus')
      problem = ''
    } catch {
      problem = t('invitations.cannotCopy')
    }
  }
  function revoke(): Promise<string> {
    return chat.notices.attempt(async () => {
      await chat.client.invitations.revoke(invitationToken(revoking?.link ?? ''))
      await load()
      status = t('invitations.revoked')
    })
  }
  $effect(() => {
    void chat.notices.attempt(load).then((failure) => {
      problem = failure
    })
  })
</script>

<p class="small soft">
  {t('invitations.about', { kind: conversation.kind, encrypted: conversation.encrypted ?? false })}
</p>
<form onsubmit={create}>
  <label class="field">
    {t('invitations.lifetime')}
    <select bind:value={ttlSeconds}>
      {#each LIFETIMES as seconds (seconds)}<option value={seconds}>
          {formatDuration(seconds)}
        </option>{/each}
    </select>
  </label>
  <button class="main" disabled={busy}>{t('invitations.create')}</button>
</form>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}
<ul>
  {#each invitations as { token, expiresAt } (token)}
    <li>
      <input
        readonly
        dir="ltr"
        value={linkOf(token)}
        aria-label={t('invitations.link')}
        onfocus={(event) => event.currentTarget.select()}
      />
      <span class="small soft">{t('invitations.expires', { at: expiresAt })}</span>
      <button onclick={() => copy(token)}>
        {copied === token ? t('invitations.copied') : t('invitations.copy')}
      </button>
      <button
        class="bad"
        onclick={() => {
          revoking = { link: linkOf(token), isPasted: false }
        }}
      >
        {t('invitations.revoke')}
      </button>
    </li>
  {/each}
</ul>
<p class="small soft" role="status">{status || t('invitations.local')}</p>
<div class="sheet-actions">
  <button
    class="bad"
    onclick={() => {
      revoking = { link: '', isPasted: true }
    }}
  >
    {t('invitations.revokeOther')}
  </button>
</div>

{#if revoking}
  <Confirm
    title={t('invitations.ask')}
    action={t('invitations.revoke')}
    confirm={revoke}
    disabled={!invitationToken(revoking.link)}
    close={() => {
      revoking = undefined
    }}
  >
    {#if revoking.isPasted}
      <label class="field">
        {t('invitations.paste')}<input
          bind:value={revoking.link}
          dir="ltr"
          autocapitalize="none"
          spellcheck="false"
        />
      </label>
    {/if}
    <p>{t('invitations.effect')}</p>
  </Confirm>
{/if}

<style>
  form {
    display: flex;
    align-items: end;
    gap: 0.5rem;
  }
  label {
    flex: 1;
  }
  form button,
  select {
    height: 2.6rem;
  }
  ul {
    display: grid;
    gap: 0.6rem;
  }
  ul:not(:has(li)) {
    display: none;
  }
  li {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 0.3rem 0;
  }
  li input {
    width: 100%;
    text-overflow: ellipsis;
  }
  li span {
    flex: 1;
  }
  .sheet-actions {
    margin-top: 0;
  }
</style>
