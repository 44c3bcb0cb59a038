<!-- The overview of a group or channel, and its pages. Offers only what the user may do. -->
<script lang="ts">
  import type { Conversation, Group } from '@synod/sdk'
  import ConversationAvatar from '../common/ConversationAvatar.svelte'
  import PictureChooser from '../people/PictureChooser.svelte'
  import BansPage from './BansPage.svelte'
  import type { Chat } from '../chat.svelte'
  import InvitationsPage from '../invitations/InvitationsPage.svelte'
  import MembersPage from './MembersPage.svelte'
  import RenamePage from './RenamePage.svelte'
  import SheetPage from '../../ui/SheetPage.svelte'
  import { formatNumber } from '../format'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const { id, kind, role, memberCount } = $derived(conversation)
  const groupId = $derived(conversation.peer.name)
  const listsEverybody = $derived(kind === 'group' || role === 'owner' || role === 'admin')
  const isStored = $derived(memberCount > 0)
  let group = $state.raw<Group>()
  let problem = $state('')
  let loads = 0

  async function reload() {
    const load = (loads += 1)
    const failure = await chat.notices.attempt(async () => {
      const found = await chat.client.groups.get(groupId)
      if (load === loads) group = found
    })
    if (load === loads) problem = failure
  }
  $effect(() => {
    void chat.connection.online // Try again after a reconnect.
    void isStored // A new device can keep the user's role only once it has the conversation.
    void reload()
    return chat.client.on('conversation', (event) => {
      if (event.type === 'changed' && event.conversation.id === id) void reload()
    })
  })
</script>

<div class="about">
  <ConversationAvatar {chat} {conversation} size="large" />
  <p>
    {t('group.summary', { kind, count: group?.memberCount ?? memberCount })}
    {#if role && !conversation.managed}<br /><span class="small soft">
        {t(`group.own.${role}`, { canPost: conversation.canPost })}
      </span>{/if}
  </p>
</div>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}

<SheetPage
  title={listsEverybody ? t('members.title') : t('members.admins')}
  icon="people"
  value={listsEverybody ? formatNumber(group?.memberCount ?? memberCount) : ''}
>
  {#if group}<MembersPage {chat} {conversation} {group} {reload} />{:else}<p class="soft">
      {problem || t('log.loading')}
    </p>{/if}
</SheetPage>
{#if chat.access.can(conversation, 'invite') && chat.host.invitationUrl}
  <SheetPage title={t('invitations.title')} icon="invitation">
    <InvitationsPage {chat} {conversation} />
  </SheetPage>
{/if}
{#if chat.access.can(conversation, 'moderate')}
  <SheetPage title={t('bans.title')} icon="blocked">
    <BansPage {chat} {groupId} {reload} />
  </SheetPage>
{/if}
{#if chat.access.can(conversation, 'update')}
  <SheetPage title={t('group.picture')} icon="picture">
    <div class="about">
      <ConversationAvatar {chat} {conversation} size="large" /><PictureChooser
        {chat}
        hasPicture={conversation.avatar !== undefined}
        save={(image) => chat.client.groups.setAvatar(groupId, image)}
      />
    </div>
  </SheetPage>
  <SheetPage title={t('rename.title')} icon="rename">
    <RenamePage {chat} {conversation} />
  </SheetPage>
{/if}

<style>
  .about {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    margin-bottom: 0.8rem;
  }
</style>
