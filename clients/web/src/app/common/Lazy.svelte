<!-- Renders its children with the exports of a module, which it fetches first if that has not happened yet. -->
<script lang="ts" generics="Module">
  import { onMount, type Snippet } from 'svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import { t } from '../i18n'
  import type { LazyModule } from './lazy-module.svelte'

  interface Props {
    source: LazyModule<Module>
    /** Called after the user has been shown that the module cannot be fetched. */
    close: () => void
    children: Snippet<[Module]>
  }
  const { source, close, children }: Props = $props()
  let hasFailed = $state(false)

  onMount(async () => {
    hasFailed = !(await source.load())
  })
</script>

{#if source.module}{@render children(source.module)}
{:else if hasFailed}<Sheet title={t('app.incomplete')} {close}>
    <p>{t('app.incompleteAdvice')}</p>
  </Sheet>{/if}
