<!-- Says that a search by name covered only recent conversations, and offers to continue. -->
<script lang="ts">
  import type { ConversationSearch } from './conversation-search.svelte'
  import { t } from '../i18n'

  const { search }: { search: ConversationSearch } = $props()
</script>

{#if search.hasOlder}
  <p class="small soft">
    {t('search.recentOnly', { count: search.searched.length })}
    <button
      type="button"
      class="show-more"
      aria-disabled={search.isLoading}
      onclick={() => search.searchOlder()}
    >
      {search.isLoading ? t('log.loading') : t('search.older')}
    </button>
  </p>
{/if}

<style>
  p {
    padding: 0.4rem 0.6rem;
  }
  button {
    display: block;
  }
</style>
