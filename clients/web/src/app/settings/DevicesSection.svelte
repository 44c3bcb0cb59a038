<!-- Lists the user's sessions, approves them and signs them out. -->
<script lang="ts">
  import type { Device } from '@synod/sdk'
  import ApprovalCode from '../encryption/ApprovalCode.svelte'
  import type { Chat } from '../chat.svelte'
  import ResetIdentity from '../encryption/ResetIdentity.svelte'
  import { formatShortDate } from '../format'
  import { observe } from '../common/observe'
  import { t } from '../i18n'

  /**
   * How often the list of devices is polled. Polling is needed because no event tells the other
   * devices that a device has been approved. The approved device itself learns of it within
   * seconds.
   */
  const REFRESH_INTERVAL_MS = 2_000

  const { chat }: { chat: Chat } = $props()
  let devices = $state.raw<Device[]>([])
  let problem = $state('')
  let code = $state('')
  let busy = $state(false)
  // svelte-ignore state_referenced_locally (there is one client)
  const identity = observe(chat.client.identity)
  const status = $derived(identity())
  const approved = $derived(
    new Map(status.devices.map((device) => [device.deviceId, device.approved])),
  )
  const deviceIds = $derived([...approved.keys()].join())
  const isCodeExpected = $derived(
    status.state === 'approved' &&
      devices.some((device) => !device.current && approved.get(device.deviceId) === false),
  )

  $effect(() => {
    const refresh = () => void chat.notices.attempt(chat.client.identity.refresh)
    const timer = setInterval(refresh, REFRESH_INTERVAL_MS)
    refresh()
    return () => clearInterval(timer)
  })
  $effect(() => {
    void deviceIds // The list is read again when a device has signed in or out.
    void load()
  })

  async function load() {
    problem = await chat.notices.attempt(async () => {
      devices = await chat.client.account.devices()
    })
  }
  async function end(device: Device) {
    problem = await chat.notices.attempt(() => chat.client.account.signOutDevice(device.deviceId))
    if (!problem) await load()
  }
  async function approve(event: SubmitEvent) {
    event.preventDefault()
    busy = true
    problem = await chat.notices.attempt(() => chat.client.identity.approve(code), {
      invalid_request: t('approval.malformedCode'),
    })
    if (!problem) code = ''
    busy = false
  }
</script>

<ul>
  {#each devices as device (device.deviceId)}
    <li>
      <span class="cut">
        <bdi>{device.deviceName || t('devices.unnamed')}</bdi><br />
        <span class="small soft">
          {device.current
            ? t('devices.current')
            : t('devices.lastSeen', { date: formatShortDate(Date.parse(device.lastSeen)) })}
        </span>
        {#if approved.get(device.deviceId)}<span class="small approved">
            {t('devices.approved')}
          </span>
        {:else if approved.has(device.deviceId)}<span class="small problem">
            {t('devices.unapproved')}
          </span>{/if}
      </span>
      {#if !device.current}<button
          class="bad"
          onclick={() => end(device)}
          aria-label={t('devices.signOutDevice', { name: device.deviceName ?? '' })}
        >
          {t('devices.signOut')}
        </button>{/if}
    </li>
  {/each}
</ul>
<div class="approval">
  {#if isCodeExpected}
    <form onsubmit={approve}>
      <p>{t('approval.enterCode')}</p>
      <label for="approval-code">{t('approval.code')}</label>
      <input
        id="approval-code"
        bind:value={code}
        dir="ltr"
        autocomplete="off"
        autocapitalize="characters"
        spellcheck="false"
        required
      />
      <button class="main" disabled={busy}>{t('approval.approve')}</button>
    </form>
  {/if}
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
  {#if status.approvalCode}<ApprovalCode
      {chat}
      {status}
    />{:else if status.state === 'approved'}<div><ResetIdentity {chat} /></div>{/if}
</div>

<style>
  ul {
    display: grid;
    gap: 0.7rem;
  }
  li {
    display: flex;
    align-items: center;
    justify-content: space-between;
    gap: 1rem;
  }
  .approval,
  form {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.6rem;
  }
  .approval {
    margin-top: 0.8rem;
    padding-top: 0.8rem;
    border-top: 1px solid var(--line);
  }
  .approved {
    color: var(--good);
  }
  .small + .small {
    display: block;
  }
  li button {
    flex: none;
  }
  form button {
    justify-self: start;
  }
  input {
    font-family: ui-monospace, 'Cascadia Mono', Menlo, monospace;
  }
</style>
