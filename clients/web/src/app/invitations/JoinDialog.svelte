<!-- Shows where the invitation in the URL leads, and asks before joining. -->
<script lang="ts">
  import type { InvitationPreview } from '@synod/sdk'
  import Avatar from '../common/Avatar.svelte'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import UserRow from '../common/UserRow.svelte'
  import { t } from '../i18n'

  const { chat, token }: { chat: Chat; token: string } = $props()
  const REFUSALS = {
    not_allowed: t('join.removed'),
    no_such_conversation: t('join.deleted'),
    banned: t('join.banned'),
  }
  let preview = $state.raw<InvitationPreview>()
  let problem = $state('')

  $effect(() => {
    void chat.connection.online // Try again after a reconnect.
    if (preview) return
    void chat.notices
      .attempt(async () => {
        preview = await chat.client.invitations.preview(token)
      }, REFUSALS)
      .then((failure) => {
        problem = failure
      })
  })

  // Both joining and declining replace the URL, so that the token does not stay in the tab's
  // history.
  const join = () =>
    chat.notices.attempt(
      async () => chat.show(await chat.client.invitations.accept(token), { replace: true }),
      REFUSALS,
    )
  const close = () => {
    if (chat.invitation) chat.show(undefined, { replace: true })
  }
</script>

<Confirm
  title={t('join.title')}
  action={t('join.action')}
  harmless
  disabled={!preview}
  confirm={join}
  {close}
>
  {#if preview}
    {@const name = preview.name || t('join.unnamed')}
    <div class="group">
      <Avatar {name} group size="large" />
      <h3 dir="auto">{name}</h3>
    </div>
    <div class="inviter">
      <p class="small soft">{t('join.by')}</p>
      <UserRow {chat} user={preview.by} />
    </div>
    <p class="small soft">{t('join.effect')}</p>
  {:else if problem}
    <p class="problem" role="alert">{problem}</p>
  {:else}
    <p class="soft">{t('log.loading')}</p>
  {/if}
</Confirm>

<style>
  .group {
    display: grid;
    justify-items: center;
    gap: 0.6rem;
    text-align: center;
    overflow: clip;
  }
  .inviter {
    min-width: 0;
  }
</style>
