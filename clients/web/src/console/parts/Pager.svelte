<!-- Steps through the pages of a list. `cursors` holds the cursor of each page after the first, up to the current one. -->
<script lang="ts" generics="Cursor">
  import { t } from '../text'

  let { cursors = $bindable(), next }: { cursors: Cursor[]; next: Cursor | null } = $props()
</script>

{#if cursors.length > 0 || next !== null}
  <div class="actions">
    <button disabled={cursors.length === 0} onclick={() => (cursors = cursors.slice(0, -1))}>
      {t('table.previous')}
    </button>
    <button disabled={next === null} onclick={() => (cursors = [...cursors, next!])}>
      {t('table.next')}
    </button>
  </div>
{/if}
