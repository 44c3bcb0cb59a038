<!-- A time series with one line per node. The legend gives the values at the pointer, or else the latest. -->
<script lang="ts">
  import { MediaQuery } from 'svelte/reactivity'
  import uPlot from 'uplot'
  import 'uplot/dist/uPlot.min.css'
  import type { Model } from '../model.svelte'
  import { formatClockTime, formatMilliseconds, formatNumber, nodeName, t } from '../text'
  import type { Traffic } from '../traffic'

  /** Colours that are easy to tell apart on both the light and the dark background. */
  const COLOURS = [
    '#1f9e89',
    '#d9822b',
    '#7b74e0',
    '#d6568f',
    '#3d93d8',
    '#8a9a2b',
    '#b5734f',
    '#808b96',
  ]
  const HEIGHT = 170
  /** The time axis starts at this length, in seconds, and grows with the history. */
  const SPAN_MIN = 60

  const { model, metric }: { model: Model; metric: keyof Traffic } = $props()
  const format = $derived(metric === 'p50' || metric === 'p99' ? formatMilliseconds : formatNumber)
  const isDark = new MediaQuery('prefers-color-scheme: dark')
  // The node ids, joined into a string so that they compare by value. The plot is then rebuilt only
  // when the nodes change.
  const nodeIds = $derived(
    JSON.stringify(model.cluster.value?.overview.nodes.map(({ node }) => node) ?? []),
  )
  const nodes: number[] = $derived(JSON.parse(nodeIds))
  const colour = (index: number) => COLOURS[index % COLOURS.length]
  let width = $state(0)
  let pointedAt = $state<number | null>()
  const point = $derived(model.points.at(pointedAt ?? -1))

  function draw(element: HTMLElement) {
    const line = { stroke: isDark.current ? '#ffffff1a' : '#00000014', width: 1 }
    const axis = {
      stroke: getComputedStyle(element).color,
      grid: line,
      ticks: { show: false },
      font: '11px system-ui, sans-serif',
    }
    const plot = new uPlot(
      {
        width: 0,
        height: HEIGHT,
        legend: { show: false },
        cursor: { y: false, drag: { x: false } },
        padding: [8, 8, 0, 0],
        scales: {
          x: { range: (_, first, last) => [Math.min(first, last - SPAN_MIN), last] },
          y: { range: (_, __, highest) => [0, Math.max(1, highest * 1.15)] },
        },
        axes: [
          {
            ...axis,
            size: 24,
            space: 90,
            values: (_, ticks) => ticks.map((seconds) => formatClockTime(seconds * 1000)),
          },
          { ...axis, size: 58, values: (_, ticks) => ticks.map(format) },
        ],
        series: [
          {},
          ...nodes.map((_, index) => ({
            stroke: colour(index),
            width: 2,
            points: { show: false },
          })),
        ],
        hooks: {
          setCursor: [
            ({ cursor }) => {
              pointedAt = cursor.idx
            },
          ],
        },
      },
      undefined,
      element,
    )
    $effect(() => plot.setSize({ width, height: HEIGHT }))
    $effect(() =>
      plot.setData([
        model.points.map(({ atMs }) => atMs / 1000),
        ...nodes.map((node) =>
          model.points.map(({ byNode }) => byNode.get(node)?.[metric] ?? null),
        ),
      ]),
    )
    return () => plot.destroy()
  }
</script>

<section class="card" aria-label={t(`plot.${metric}`)}>
  <h2>{t(`plot.${metric}`)}</h2>
  <div class="plot soft" aria-hidden="true" bind:clientWidth={width} {@attach draw}></div>
  <ul>
    {#each nodes as node, index (node)}
      {@const value = point?.byNode.get(node)?.[metric]}
      <li>
        <i style:background={colour(index)}></i>{nodeName(node)}
        <strong>{value === undefined ? '–' : format(value)}</strong>
      </li>
    {/each}
  </ul>
</section>

<style>
  .plot {
    overflow: hidden;
    direction: ltr;
  }
  ul {
    display: flex;
    flex-wrap: wrap;
    gap: 0.1rem 0.7rem;
    font-size: 0.8rem;
    font-variant-numeric: tabular-nums;
  }
  li {
    display: flex;
    min-width: 6.5rem;
    align-items: center;
    gap: 0.35rem;
    white-space: nowrap;
  }
  i {
    width: 0.5rem;
    height: 0.5rem;
    border-radius: 1rem;
  }
</style>
