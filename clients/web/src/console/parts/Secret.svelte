<!-- Shows a secret that the cluster will not show again. -->
<script lang="ts">
  import Sheet from '../../ui/Sheet.svelte'
  import { t } from '../text'

  const { title, secret, close }: { title: string; secret: string; close: () => void } = $props()
  let result = $state('')

  async function copy() {
    try {
      await navigator.clipboard.writeText(secret)
      result = t('secret.copied')
    } catch {
      result = t('secret.notCopied')
    }
  }
</script>

<Sheet {title} {close}>
  <p>{t('secret.once')}</p>
  <code>{secret}</code>
  <div class="toolbar">
    <span role="status">{result}</span><button class="main" onclick={copy}>
      {t('secret.copy')}
    </button>
  </div>
</Sheet>

<style>
  code {
    display: block;
    margin: 0.8rem 0;
    padding: 0.7rem;
    border-radius: 0.6rem;
    background: var(--raised);
    user-select: all;
  }
</style>
