<!-- A row of a dialog that leads to more. `value` is the current setting in a word or two. -->
<script lang="ts">
  import Icon, { type Name } from './Icon.svelte'

  interface Props {
    title: string
    icon: Name
    value?: string
    element?: HTMLElement | undefined
    onclick: () => void
  }
  let { title, icon, value = '', element = $bindable(), onclick }: Props = $props()
</script>

<button class="sheet-row" bind:this={element} {onclick}>
  <Icon name={icon} />
  <span class="title">{title}</span>
  <span class="cut small soft">{value}</span>
  <span class="arrow soft"><Icon name="back" size={16} /></span>
</button>

<style>
  button {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    width: calc(100% + 1rem);
    min-height: 2.9rem;
    margin-inline: -0.5rem;
    padding-inline: 0.5rem;
    text-align: start;
  }
  button > :global(svg) {
    color: var(--accent);
  }
  .title {
    flex: 1 0 auto;
  }
  .arrow {
    scale: -1 1;
  }
  :global(.section) + button,
  button + :global(.section) {
    margin-top: 0.8rem;
  }
  button + :global(.section) {
    padding-top: 1rem;
    border-top: 1px solid var(--line);
  }
</style>
