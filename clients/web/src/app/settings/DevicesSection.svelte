<!-- Lists the user's sessions and signs them out. -->
<script lang="ts">
  import type { Device } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { formatShortDate } from '../format'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  let devices = $state.raw<Device[]>([])
  let problem = $state('')

  async function load() {
    problem = await chat.attempt(async () => { devices = await chat.client.listDevices() })
  }
  async function end(device: Device) {
    problem = await chat.attempt(() => chat.client.signOutDevice(device.deviceId))
    if (!problem) await load()
  }
  void load()
</script>

<ul>
  {#each devices as device (device.deviceId)}
    <li>
      <span class="cut">
        <bdi>{device.deviceName || t('devices.unnamed')}</bdi><br />
        <span class="small soft">{device.current ? t('devices.current') : t('devices.lastSeen', { date: formatShortDate(Date.parse(device.lastSeen)) })}</span>
      </span>
      {#if !device.current}<button class="bad" onclick={() => end(device)} aria-label={t('devices.signOutDevice', { name: device.deviceName ?? '' })}>{t('devices.signOut')}</button>{/if}
    </li>
  {/each}
</ul>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}

<style>
  ul { display: grid; gap: 0.7rem; }
  li { display: flex; align-items: center; justify-content: space-between; gap: 1rem; }
</style>
