<!-- The role of every node in every Raft group: one row per node and one column per group. -->
<script lang="ts">
  import { countLed, leaderOf, roleOf, type ClusterView, type Role } from '../health'
  import { groupName, nodeName, t } from '../text'

  const SYMBOLS: Record<Role, string> = {
    leader: '★',
    follower: '',
    learner: '○',
    joining: '+',
    leaving: '−',
    unreachable: '×',
  }

  const { view }: { view: ClusterView } = $props()
  let width = $state(0)
  // If the Raft groups do not fit in the width, they are split over several tables instead of
  // scrolling. The pixel lengths here must match the style below.
  const columnsMax = $derived(Math.max(4, Math.floor((width - 84) / 26)))
  const tables = $derived.by(() => {
    const count = Math.ceil(view.shards.length / columnsMax)
    const size = Math.ceil(view.shards.length / count)
    return Array.from({ length: count }, (_, index) => ({
      size,
      shards: view.shards.slice(index * size, (index + 1) * size),
    }))
  })
</script>

{#snippet mark(role: Role)}<span class="mark {role}" aria-hidden="true" data-symbol={SYMBOLS[role]}
  ></span>{/snippet}

<section class="card" aria-label={t('map.title')}>
  <h2>{t('map.title')}</h2>
  <div class="tables" bind:clientWidth={width}>
    {#each tables as { size, shards }, index (index)}
      <table>
        <thead>
          <tr>
            <th scope="col" class="node soft">{t('map.group')}</th>
            {#each shards as shard (shard.group)}
              <th scope="col" class={leaderOf(view, shard) === undefined ? 'problem' : 'soft'}>
                {shard.group}
              </th>
            {/each}
            {#each { length: size - shards.length }}<td></td>{/each}
          </tr>
        </thead>
        <tbody>
          {#each view.overview.nodes as { node, alive } (node)}
            <tr>
              <th scope="row" class="node">
                {nodeName(node)}
                <small class={alive ? 'soft' : 'problem'}>
                  {alive ? t('map.leads', { count: countLed(view, node) }) : t('role.unreachable')}
                </small>
              </th>
              {#each shards as shard (shard.group)}
                {@const role = roleOf(view, shard, node)}
                <td title={role && `${groupName(shard.group)}: ${t(`role.${role}`)}`}>
                  {#if role}{@render mark(role)}<span class="sr-only">
                      {t(`role.${role}`)}
                    </span>{/if}
                </td>
              {/each}
            </tr>
          {/each}
        </tbody>
      </table>
    {/each}
  </div>
  <ul class="small soft">
    {#each Object.keys(SYMBOLS) as Role[] as role (role)}<li>
        {@render mark(role)}{t(`role.${role}`)}
      </li>{/each}
    <li>{t('map.metadata')}</li>
  </ul>
</section>

<style>
  .tables {
    display: grid;
    gap: 0.8rem;
  }
  table {
    width: 100%;
    table-layout: fixed;
    border-collapse: collapse;
  }
  th {
    padding: 0;
    font-size: 0.8rem;
    font-weight: 600;
  }
  td {
    position: relative;
    padding: 2px;
  }
  .node {
    width: 84px;
    line-height: 1.2;
    text-align: start;
  }
  tbody .node {
    font-size: 0.88rem;
  }
  small {
    display: block;
    font-size: 0.75rem;
    font-weight: 400;
  }
  .mark {
    display: grid;
    place-items: center;
    height: 2.1rem;
    border: 1px solid transparent;
    border-radius: 0.35rem;
    font-size: 0.9rem;
    line-height: 1;
  }
  .mark::before {
    content: attr(data-symbol);
  }
  .leader {
    background: var(--accent);
    color: var(--on-accent);
  }
  .follower {
    border-color: color-mix(in srgb, var(--accent) 45%, transparent);
    background: var(--own);
  }
  .learner,
  .joining {
    border: 1px dashed var(--accent);
    color: var(--accent);
  }
  .leaving {
    border: 1px dashed var(--warning);
    color: var(--warning);
  }
  .unreachable {
    background: color-mix(in srgb, var(--bad) 16%, transparent);
    color: var(--bad);
  }
  ul {
    display: flex;
    flex-wrap: wrap;
    gap: 0.3rem 1rem;
  }
  li {
    display: flex;
    align-items: center;
    gap: 0.35rem;
  }
  li .mark {
    width: 1.1rem;
    height: 1.1rem;
    font-size: 0.7rem;
  }
  @media (prefers-reduced-motion: no-preference) {
    .mark {
      transition: background-color 0.5s;
    }
  }
</style>
