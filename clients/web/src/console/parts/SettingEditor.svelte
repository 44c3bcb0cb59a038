<!-- The dialog that changes one setting. It says what a shorter retention period will erase. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { attempt } from '../api'
  import { formatSetting, SETTINGS, type SettingName, type SettingValue } from '../settings'
  import { largestUnit, t, type SIZE_UNITS, type TIME_UNITS } from '../text'

  type Unit = keyof typeof SIZE_UNITS | keyof typeof TIME_UNITS
  interface Props {
    name: SettingName
    current: SettingValue
    save: (value: SettingValue) => Promise<unknown>
    close: () => void
  }

  const { name, current, save, close }: Props = $props()
  const [{ choices, units, erases }, initial] = untrack(() => [SETTINGS[name], current] as const)
  const sizes = (units ?? {}) as Record<Unit, number>
  const initialUnit = largestUnit(sizes, (size) => Number(initial) % size === 0)
  let choice = $state(initial)
  let unit = $state(initialUnit)
  let amount = $state<number | null>(Number(initial) / sizes[initialUnit])

  const value = $derived(units ? (amount ?? 0) * sizes[unit] : choice)
  // Whether saving would erase data. That happens when a limit is lowered, or is set where there
  // was none. The value 0 means that there is no limit, so everything is kept.
  const isErasing = $derived(
    erases === true && Number(value) > 0 && (initial === 0 || value < initial),
  )
</script>

<Confirm
  title={name}
  action={t(isErasing ? 'settings.saveAndErase' : 'settings.save')}
  harmless={!isErasing}
  disabled={value === initial}
  confirm={() => attempt(() => save(value))}
  {close}
>
  <p class="soft">{t(`setting.${name}`)}</p>
  {#if choices}
    <label class="field">
      {t('settings.value')}
      <select bind:value={choice}>
        {#each choices as one (one)}<option value={one}>{formatSetting(name, one)}</option>{/each}
      </select>
    </label>
  {:else if !units}
    <label class="field">{t('settings.value')}<input bind:value={choice} /></label>
  {:else}
    <div>
      <label class="field">
        {t('settings.value')}<input type="number" min="0" step="1" required bind:value={amount} />
      </label>
      <label class="field">
        {t('settings.unit')}
        <select bind:value={unit}>
          {#each Object.keys(sizes) as Unit[] as one (one)}<option value={one}>
              {t(`unit.${one}`)}
            </option>{/each}
        </select>
      </label>
    </div>
  {/if}
  <p class="problem" role="status">
    {isErasing ? t('settings.erases', { name, age: formatSetting(name, value) }) : ''}
  </p>
</Confirm>

<style>
  div {
    display: grid;
    grid-template-columns: 1fr 1fr;
    gap: 0.6rem;
  }
</style>
