<!-- A dialog that asks before a destructive action. Its children say what the action will do. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import { sharedText } from '../i18n'
  import Sheet from './Sheet.svelte'

  interface Props {
    title: string
    /** The label of the button that confirms. */
    action: string
    /** Performs the action. If it returns a text, the dialog stays open and shows it as an error. */
    confirm: () => Promise<string | void> | void
    /** Called after the action succeeded or was cancelled. */
    close: () => void
    /** Prevents confirming, for example until a password is entered. */
    disabled?: boolean
    /** Set if the action destroys nothing, so that its button is not styled as a warning. */
    harmless?: boolean
    children: Snippet
  }
  const {
    title,
    action,
    confirm,
    close,
    disabled = false,
    harmless = false,
    children,
  }: Props = $props()
  let sheet: Sheet | undefined
  let busy = $state(false)
  let problem = $state('')

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    busy = true
    try {
      problem = (await confirm()) ?? ''
      if (!problem) sheet?.dismiss()
    } finally {
      busy = false
    }
  }
</script>

<Sheet bind:this={sheet} {title} {close}>
  <form onsubmit={submit} oninput={() => (problem = '')}>
    {@render children()}
    {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
    <div>
      <button type="button" onclick={() => sheet?.dismiss()}>{sharedText('ui.cancel')}</button>
      <button class={harmless ? 'main' : 'bad'} disabled={busy || disabled}>{action}</button>
    </div>
  </form>
</Sheet>

<style>
  form {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.9rem;
    overflow-wrap: anywhere;
  }
  /* The buttons stay in view in a dialog that scrolls. */
  div {
    position: sticky;
    bottom: -1.2rem;
    display: flex;
    flex-wrap: wrap;
    justify-content: flex-end;
    gap: 0.5rem;
    margin-block: -0.5rem -1.2rem;
    padding-block: 0.5rem 1.2rem;
    background: var(--panel);
  }
  .bad {
    border: 1px solid currentColor;
    font-weight: 600;
  }
</style>
