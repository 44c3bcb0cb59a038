<!-- Confines a rendering error to one item of a list: the rest of the page keeps working. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import { t } from '../i18n'

  const { what, children }: { what: 'conversation' | 'message'; children: Snippet } = $props()
</script>

<svelte:boundary onerror={(error) => console.error(`synod: cannot render a ${what}`, error)}>
  {@render children()}
  {#snippet failed()}<p class="small soft">{t(`boundary.${what}`)}</p>{/snippet}
</svelte:boundary>

<style>
  p {
    margin: 0.7rem 0;
    text-align: center;
  }
</style>
