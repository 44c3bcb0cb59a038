<!-- Dialog with the settings of the account and of this browser. A subject is a `SheetPage`, or a short `Section` of the overview. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import DevicesSection from './DevicesSection.svelte'
  import PagedSheet from '../../ui/PagedSheet.svelte'
  import PrivacySection from './PrivacySection.svelte'
  import ProfileSection from './ProfileSection.svelte'
  import SheetPage from '../../ui/SheetPage.svelte'
  import SignOutSection from './SignOutSection.svelte'
  import { t } from '../i18n'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
</script>

<PagedSheet title={t('settings.title')} backLabel={t('settings.back')} {close}>
  <ProfileSection {chat} />

  <SheetPage title={t('devices.title')} icon="devices"><DevicesSection {chat} /></SheetPage>

  <SheetPage title={t('privacy.title')} icon="eye"><PrivacySection {chat} /></SheetPage>

  <SignOutSection {chat} />
</PagedSheet>
