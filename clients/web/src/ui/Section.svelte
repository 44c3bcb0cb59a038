<!-- A titled part of a dialog. Its children are stacked, and buttons keep their own width. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  const { title, children }: { title: string; children: Snippet } = $props()
  const titleId = $props.id()
</script>

<div class="section" role="group" aria-labelledby={titleId}>
  <h3 id={titleId}>{title}</h3>
  {@render children()}
</div>

<style>
  .section {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.6rem;
  }
  :global(.section) + .section {
    margin-top: 1rem;
    padding-top: 1rem;
    border-top: 1px solid var(--line);
  }
  .section > :global(button) {
    justify-self: start;
  }
  h3 {
    font-size: 0.95rem;
  }
</style>
