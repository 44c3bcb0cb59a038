// Turns the nodes' counters into time series of rates and latencies.

import type { Schemas } from './api'

type Report = Schemas['NodeReport']

/**
 * Rates and percentiles are computed over a window of this length, so that even a few messages make
 * a steady line.
 */
const WINDOW_MS = 5_000
/** How long points are kept. */
export const HISTORY_MS = 300_000
/**
 * If no reports arrive for longer than this, for example while the tab is hidden, the plotted lines
 * show a gap.
 */
const GAP_MS = 10_000

/** Rates are per second and latencies in milliseconds. A value is absent if it is unknown. */
export interface Traffic {
  sent?: number
  delivered?: number
  p50?: number
  p99?: number
  connections?: number
}
export interface Point {
  atMs: number
  reports: Report[]
  byNode: Map<number, Traffic>
}

/** Returns `points` with the expired points removed, and a new point for `reports` appended. */
export function appendPoint(points: Point[], atMs: number, reports: Report[]): Point[] {
  const kept = points.filter((point) => point.atMs > atMs - HISTORY_MS && point.atMs < atMs)
  const last = kept.at(-1)
  if (last && atMs - last.atMs > GAP_MS)
    kept.push({ atMs: last.atMs + 1, reports: [], byNode: new Map() })
  const recent = kept
    .filter((point, index) => point.atMs >= atMs - WINDOW_MS || index === kept.length - 1)
    .flatMap((point) => point.reports)
  const traffic = (now: Report) =>
    measure(
      recent.find((then) => then.node === now.node && precedes(then, now)),
      now,
    )
  return [
    ...kept,
    { atMs, reports, byNode: new Map(reports.map((report) => [report.node, traffic(report)])) },
  ]
}

/**
 * Whether `then` is an earlier report whose counters can be subtracted from those of `now`. A
 * restart of the node in between rules that out, because it resets the counters to 0.
 */
const precedes = (then: Report, now: Report) =>
  then.nowMs < now.nowMs &&
  then.messagesSent <= now.messagesSent &&
  then.messagesDelivered <= now.messagesDelivered

function measure(then: Report | undefined, now: Report): Traffic {
  if (!then) return { connections: now.connections }
  const seconds = (now.nowMs - then.nowMs) / 1000
  const buckets = now.ackLatency.map((bucket, index) => ({
    ...bucket,
    count: bucket.count - (then.ackLatency[index]?.count ?? 0),
  }))
  return {
    connections: now.connections,
    p50: percentileMs(buckets, 0.5),
    p99: percentileMs(buckets, 0.99),
    sent: (now.messagesSent - then.messagesSent) / seconds,
    delivered: (now.messagesDelivered - then.messagesDelivered) / seconds,
  }
}

/**
 * Estimates a percentile, in milliseconds, from a cumulative histogram. Like `histogram_quantile`
 * of Prometheus, it interpolates linearly within the bucket that contains the percentile.
 */
function percentileMs(buckets: Report['ackLatency'], fraction: number): number | undefined {
  const rank = fraction * (buckets.at(-1)?.count ?? 0)
  if (rank <= 0) return undefined
  const index = buckets.findIndex(({ count }) => count >= rank)
  const { upToSeconds, count } = buckets[index]!
  const low = buckets[index - 1]?.upToSeconds ?? 0
  const below = buckets[index - 1]?.count ?? 0
  return 1000 * (low + (((upToSeconds ?? low) - low) * (rank - below)) / (count - below))
}
