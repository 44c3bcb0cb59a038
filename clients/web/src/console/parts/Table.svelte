<!-- A table that becomes a list of labelled blocks on a narrow screen. `row` renders one cell per column. -->
<script lang="ts" generics="Row">
  import type { Snippet } from 'svelte'
  import { t } from '../text'

  interface Props {
    columns: string[]
    rows: Row[]
    /** Identifies a row across updates, so that the focus stays with it. */
    key?: (row: Row) => unknown
    /** The last cell of a row, after the columns, holds its buttons. */
    hasActions?: boolean
    empty?: string
    row: Snippet<[Row]>
  }
  const { columns, rows, key = (row) => row, hasActions = false, empty = '', row }: Props = $props()

  function labelCells(element: HTMLTableRowElement) {
    columns.forEach((column, index) => element.cells[index]?.setAttribute('data-label', column))
  }
</script>

{#if rows.length === 0}
  <p class="empty soft">{empty}</p>
{:else}
  <table>
    <thead>
      <tr>
        {#each columns as column, index (index)}<th scope="col">{column}</th>{/each}
        {#if hasActions}<th scope="col"><span class="sr-only">{t('table.actions')}</span></th>{/if}
      </tr>
    </thead>
    <tbody>
      {#each rows as one (key(one))}<tr {@attach labelCells}>{@render row(one)}</tr>{/each}
    </tbody>
  </table>
{/if}

<style>
  .empty {
    padding: 1.4rem;
    text-align: center;
  }
  table {
    width: 100%;
    border-collapse: collapse;
    font-variant-numeric: tabular-nums;
  }
  th {
    color: var(--soft);
    font-size: 0.82rem;
    font-weight: 600;
    text-align: start;
  }
  th,
  tr :global(td) {
    padding: 0.55rem 0.5rem;
  }
  tbody tr {
    border-top: 1px solid var(--line);
  }
  @media (max-width: 68rem) {
    thead {
      position: absolute;
      width: 1px;
      height: 1px;
      overflow: hidden;
      clip-path: inset(50%);
    }
    table,
    tbody {
      display: block;
    }
    tbody tr {
      display: grid;
      grid-template-columns: minmax(0, 1fr);
      gap: 0.25rem;
      padding: 0.7rem 0;
    }
    tbody tr:first-child {
      padding-top: 0;
      border: 0;
    }
    tbody tr:last-child {
      padding-bottom: 0;
    }
    tr :global(td) {
      position: relative;
      display: block;
      padding: 0;
      white-space: normal;
    }
    tr :global(td[data-label]) {
      min-height: 1.45em;
      padding-inline-start: 6.8rem;
    }
    tr :global(td[data-label]::before) {
      content: attr(data-label);
      position: absolute;
      inset-inline-start: 0;
      width: 6.5rem;
      overflow: hidden;
      color: var(--soft);
      font-weight: 400;
      text-overflow: ellipsis;
      white-space: nowrap;
    }
  }
</style>
