<!-- The replicated settings, under the names that `synod settings` uses. -->
<script lang="ts">
  import type { Schemas } from '../api'
  import type { Model } from '../model.svelte'
  import Polled from '../parts/Polled.svelte'
  import SettingEditor from '../parts/SettingEditor.svelte'
  import Table from '../parts/Table.svelte'
  import { Poll } from '../poll.svelte'
  import { formatSetting, SETTINGS, type SettingName, type SettingValue } from '../settings'
  import { t } from '../text'

  const { model }: { model: Model } = $props()
  const poll = new Poll(() => model.api.call('get', '/v1/cluster/settings'))
  const names = Object.keys(SETTINGS) as SettingName[]
  let edited = $state<SettingName>()

  async function save(value: SettingValue) {
    const body: Pick<Schemas['ChangeSettingsRequest'], SettingName> = { [edited!]: value }
    await model.api.call('patch', '/v1/cluster/settings', { body })
    poll.refresh()
  }
</script>

<Polled {poll}>
  {#snippet children(values)}
    <div class="card">
      <Table
        columns={[t('settings.name'), t('settings.value'), t('settings.meaning')]}
        rows={names}
        hasActions
      >
        {#snippet row(name)}
          <td class="nowrap"><code>{name}</code></td>
          <td class="nowrap"><strong>{formatSetting(name, values[name]!)}</strong></td>
          <td class="soft">{t(`setting.${name}`)}</td>
          <td>
            <div class="actions">
              <button onclick={() => (edited = name)}>{t('settings.change')}</button>
            </div>
          </td>
        {/snippet}
      </Table>
    </div>
    {#if edited}<SettingEditor
        name={edited}
        current={values[edited]!}
        {save}
        close={() => (edited = undefined)}
      />{/if}
  {/snippet}
</Polled>
