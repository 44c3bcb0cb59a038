<!-- A group of checkboxes for names of the API, such as scopes. -->
<script lang="ts" generics="Name extends string">
  let {
    legend,
    names,
    chosen = $bindable(),
  }: { legend: string; names: Name[]; chosen: Name[] } = $props()
</script>

<fieldset>
  <legend>{legend}</legend>
  {#each names as name (name)}<label>
      <input type="checkbox" value={name} bind:group={chosen} /><code>{name}</code>
    </label>{/each}
</fieldset>

<style>
  fieldset {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(11.5rem, 1fr));
    margin: 0;
    padding: 0;
    border: 0;
  }
  legend {
    padding: 0;
    font-weight: 600;
  }
  label {
    display: flex;
    align-items: center;
    gap: 0.4rem;
    min-height: 1.9rem;
  }
</style>
