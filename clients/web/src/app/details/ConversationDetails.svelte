<!-- Dialog with the details of a direct conversation, group or channel. A subject is a `SheetPage`, or a short `Section` of the overview. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import BlockSection from '../moderation/BlockSection.svelte'
  import type { Chat } from '../chat.svelte'
  import ContactSection from './ContactSection.svelte'
  import GroupSection from './GroupSection.svelte'
  import InboxSection from './InboxSection.svelte'
  import LeaveSection from './LeaveSection.svelte'
  import PagedSheet from '../../ui/PagedSheet.svelte'
  import SheetRow from '../../ui/SheetRow.svelte'
  import RetentionPage from './RetentionPage.svelte'
  import { counterpartOf } from '../state/access.svelte'
  import { t } from '../i18n'

  const {
    chat,
    conversation,
    close,
    openEncryption,
  }: { chat: Chat; conversation: Conversation; close: () => void; openEncryption: () => void } =
    $props()
  const counterpart = $derived(counterpartOf(conversation))
  /**
   * Whether to offer turning encryption on. Once it is on, the entry is not needed, because the
   * header then has a lock icon that opens the same dialog.
   */
  const offersEncryption = $derived(
    !conversation.encrypted &&
      !conversation.encryptionRequested &&
      conversation.peer.name !== chat.me &&
      chat.access.can(conversation, 'encrypt'),
  )
  let sheet: PagedSheet

  function encrypt() {
    sheet.dismiss()
    openEncryption()
  }
</script>

<PagedSheet
  bind:this={sheet}
  title={chat.titles.of(conversation)}
  backLabel={t('settings.back')}
  {close}
>
  {#if conversation.peer.kind === 'direct'}
    <ContactSection {chat} {conversation} />
  {:else}
    <GroupSection {chat} {conversation} />
  {/if}

  {#if conversation.retention || chat.access.can(conversation, 'retention')}<RetentionPage
      {chat}
      {conversation}
    />{/if}
  {#if offersEncryption}<SheetRow
      title={t('encryption.titleOff')}
      icon="lock"
      onclick={encrypt}
    />{/if}
  {#if conversation.peer.kind === 'group' || conversation.last > 0}<InboxSection
      {chat}
      {conversation}
    />{/if}

  {#if counterpart && counterpart !== chat.me && chat.access.shows('block')}
    <BlockSection {chat} user={counterpart} />
  {/if}
  {#if chat.access.can(conversation, 'leave') || chat.access.can(conversation, 'destroy')}
    <LeaveSection {chat} {conversation} />
  {/if}
</PagedSheet>
