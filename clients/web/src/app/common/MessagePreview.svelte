<!-- A one-line, truncated "sender: text" preview. The name and the text have their own directions, and the colon between them that of the page. -->
<script lang="ts">
  import Icon from '../../ui/Icon.svelte'
  import { t } from '../i18n'

  interface Props {
    who?: string
    what: string
    /** Draws the preview in a warning style, which a message's own text cannot imitate. */
    isWarning?: boolean
  }
  const { who = '', what, isWarning = false }: Props = $props()
</script>

<span class="line" class:warning={isWarning}>
  {#if isWarning}<Icon name="warning" size={14} />{/if}
  {#if who}<bdi class="cut">{who}</bdi><span class="separator">
      {t('preview.separator')}
    </span>{/if}<span class="cut" dir="auto">
    {what}
  </span>
</span>

<style>
  .line {
    display: flex;
    min-width: 0;
  }
  .warning {
    align-items: center;
    color: var(--bad);
  }
  .warning > :global(svg) {
    flex: none;
    margin-inline-end: 0.25rem;
  }
  bdi {
    flex: none;
    max-width: 60%;
  }
  .separator {
    flex: none;
    white-space: pre;
  }
</style>
