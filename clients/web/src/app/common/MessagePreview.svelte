<!-- A one-line, truncated "sender: text" preview. Each part has its own text direction. -->
<script lang="ts">
  import { t } from '../i18n'

  const { who = '', what }: { who?: string; what: string } = $props()
</script>

<span class="line">
  {#if who}<bdi class="cut">{t('preview.sender', { name: who })}</bdi>{/if}<span
    class="cut"
    dir="auto"
  >
    {what}
  </span>
</span>

<style>
  .line {
    display: flex;
    min-width: 0;
  }
  bdi {
    flex: none;
    max-width: 60%;
    white-space: pre;
  }
</style>
