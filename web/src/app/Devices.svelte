<!-- Dialog that lists the user's sessions and signs them out, and has the presence setting. -->
<script lang="ts">
  import type { Device } from '@synod/sdk'
  import type { Chat } from './chat.svelte'
  import Sheet from './Sheet.svelte'
  import { formatShortDate } from './format'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
  let devices = $state.raw<Device[]>([])
  let hidden = $state(false)
  let ready = $state(false)
  let problem = $state('')
  const waiting = $derived(chat.waiting.length)

  async function load() {
    problem = await chat.attempt(async () => {
      devices = await chat.client.listDevices()
      hidden = (await chat.client.getSettings()).hidePresence
      ready = true
    })
  }
  async function hide(value: boolean) {
    hidden = value
    ready = false
    problem = await chat.attempt(() => chat.client.updateSettings({ hidePresence: value }))
    if (problem) hidden = !value
    ready = true
  }
  async function end(device: Device) {
    problem = await chat.attempt(() => chat.client.signOutDevice(device.deviceId))
    if (!problem) await load()
  }
  void load()
</script>

<Sheet title="Your devices" {close}>
  <ul>
    {#each devices as device (device.deviceId)}
      <li>
        <span class="cut"><bdi>{device.deviceName || 'A device'}</bdi><br /><span class="small soft">{device.current ? 'This browser' : `Last seen ${formatShortDate(Date.parse(device.lastSeen))}`}</span></span>
        {#if !device.current}<button class="bad" onclick={() => end(device)} aria-label="Sign out {device.deviceName}">Sign out</button>{/if}
      </li>
    {/each}
  </ul>
  <label><input type="checkbox" bind:checked={() => hidden, hide} disabled={!ready} /> Hide when I am online and when I was last seen</label>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  <p class="small soft">Signing out here removes all messages from this browser{waiting > 0 ? `, also ${waiting} that ${waiting === 1 ? 'was' : 'were'} not sent yet` : ''}. The server keeps its copies.</p>
  <p class="small soft">{chat.online ? `Connected by ${chat.connection.transport === 'webtransport' ? 'WebTransport' : 'WebSocket'}.` : 'Not connected.'}</p>
  <button class="bad" onclick={() => chat.client.signOut()}>Sign out of this browser</button>
</Sheet>

<style>
  ul { display: grid; gap: 0.7rem; margin-bottom: 1rem; }
  li { display: flex; align-items: center; justify-content: space-between; gap: 1rem; }
  label { display: flex; align-items: center; gap: 0.6rem; margin-bottom: 1rem; }
</style>
