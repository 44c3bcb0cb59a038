<!-- Dialog with the settings of the account and of this browser. A subject is a `SheetPage`, or a short `Section` of the overview. -->
<script lang="ts">
  import BlockedList from '../moderation/BlockedList.svelte'
  import BackupSection from '../encryption/BackupSection.svelte'
  import type { Chat } from '../chat.svelte'
  import DeleteAccountSection from './DeleteAccountSection.svelte'
  import DevicesSection from './DevicesSection.svelte'
  import NotificationsSection from '../notifications/NotificationsSection.svelte'
  import PagedSheet from '../../ui/PagedSheet.svelte'
  import PasswordSection from './PasswordSection.svelte'
  import PrivacySection from './PrivacySection.svelte'
  import ProfileSection from './ProfileSection.svelte'
  import SheetPage from '../../ui/SheetPage.svelte'
  import SignOutSection from './SignOutSection.svelte'
  import { isTouchScreen } from '../../ui/gestures'
  import ShortcutList from '../keyboard/ShortcutList.svelte'
  import { formatNumber } from '../format'
  import { t } from '../i18n'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
  const usesEncryption = $derived(
    (chat.access.shows('encrypt') && chat.access.policies.startEncryption === 'anyone') ||
      chat.inbox.recent.conversations.some(({ encrypted }) => encrypted) ||
      ['locked', 'active'].includes(chat.backup.status.state),
  )
</script>

<PagedSheet title={t('settings.title')} backLabel={t('settings.back')} {close}>
  <ProfileSection {chat} />

  {#if chat.notifications}
    <SheetPage
      title={t('notifications.title')}
      icon="bell"
      value={chat.notifications.enabled ? t('notifications.on') : t('notifications.off')}
    >
      <NotificationsSection {chat} notifications={chat.notifications} />
    </SheetPage>
  {/if}

  {#if usesEncryption}
    <SheetPage
      title={t('backup.title')}
      icon="key"
      value={t(`backup.state.${chat.backup.status.state}`)}
    >
      <BackupSection {chat} />
    </SheetPage>
  {/if}

  <SheetPage title={t('devices.title')} icon="devices"><DevicesSection {chat} /></SheetPage>

  <SheetPage title={t('privacy.title')} icon="eye"><PrivacySection {chat} /></SheetPage>
  <SheetPage
    title={t('block.title')}
    icon="blocked"
    value={chat.access.blocked.length > 0 ? formatNumber(chat.access.blocked.length) : ''}
  >
    <BlockedList {chat} />
  </SheetPage>
  {#if !isTouchScreen()}
    <SheetPage title={t('shortcuts.title')} icon="keyboard"><ShortcutList {chat} /></SheetPage>
  {/if}
  {#if chat.host.kind === 'page'}
    <SheetPage title={t('account.title')} icon="account">
      <PasswordSection {chat} /><DeleteAccountSection {chat} />
    </SheetPage>

    <SignOutSection {chat} />
  {/if}
  <!-- An application may have replaced the texts of its elements. -->
  {#if chat.host.kind === 'page' && t.locale.lang !== 'en'}<p class="small soft">
      {t('settings.uncheckedTranslation')}
    </p>{/if}
</PagedSheet>

<style>
  p {
    margin-top: 0.8rem;
  }
</style>
