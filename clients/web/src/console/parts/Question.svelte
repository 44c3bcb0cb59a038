<!-- Asks before the action that a screen has proposed, and afterwards says for a while that it was done. -->
<script lang="ts">
  import Confirm from '../../ui/Confirm.svelte'
  import { attempt } from '../api'
  import type { Action, Model, Question } from '../model.svelte'
  import { t } from '../text'

  const HARMLESS: Action[] = ['undrain', 'unsuspend', 'retry']
  const NOTICE_MS = 5_000

  const { model }: { model: Model } = $props()
  let notice = $state('')

  $effect(() => {
    if (!notice) return
    const timer = setTimeout(() => (notice = ''), NOTICE_MS)
    return () => clearTimeout(timer)
  })

  async function perform({ action, values, run }: Question) {
    await run()
    notice = t(`ask.${action}.done`, values)
  }
</script>

{#if model.question}
  {@const question = model.question}
  <Confirm
    title={t(`ask.${question.action}.title`)}
    action={t(`ask.${question.action}.action`)}
    harmless={HARMLESS.includes(question.action)}
    confirm={() => attempt(() => perform(question))}
    close={() => (model.question = undefined)}
  >
    <p class="foreign">{t(`ask.${question.action}.text`, question.values)}</p>
  </Confirm>
{/if}
<div role="status">
  {#if notice}<p class="foreign">{notice}</p>{/if}
</div>

<style>
  div {
    position: fixed;
    inset: auto 1rem 1rem;
    display: grid;
    justify-items: center;
    pointer-events: none;
  }
  div p {
    padding: 0.6rem 1rem;
    border-radius: 0.6rem;
    background: var(--ink);
    color: var(--paper);
  }
</style>
