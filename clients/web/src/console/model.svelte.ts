// The state that all screens share: the API, the latest view of the cluster, and its recent history.

import type { Api } from './api'
import { describeChanges, diagnose, type ClusterView } from './health'
import { Poll } from './poll.svelte'
import { appendPoint, type Point } from './traffic'

const INTERVAL_MS = 1_000
const CHANGES_MAX = 8

/**
 * The actions that need confirmation. For each, the message catalogue has the texts
 * `ask.ACTION.title`, `.text`, `.action` and `.done`.
 */
export type Action =
  | 'drain'
  | 'undrain'
  | 'suspend'
  | 'unsuspend'
  | 'signOut'
  | 'dismiss'
  | 'deleteMessage'
  | 'revoke'
  | 'deleteWebhook'
  | 'retry'
  | 'discard'
  | 'removeReaction'
  | 'deleteGroup'
  | 'removeMember'
/**
 * An action that waits for the operator's confirmation. `values` are inserted into the texts, to
 * name what the action applies to.
 */
export interface Question {
  action: Action
  values: Record<string, string | number>
  run: () => Promise<void>
}

/**
 * Polls the cluster for as long as the component that created this object exists. None of its
 * requests needs a quorum.
 */
export class Model {
  readonly cluster = new Poll(() => this.#read(), INTERVAL_MS)
  points = $state.raw<Point[]>([])
  /** The changes in the cluster that this tab has observed, newest first. */
  changes = $state.raw<{ atMs: number; text: string }[]>([])
  question = $state.raw<Question>()

  readonly findings = $derived(this.cluster.value ? diagnose(this.cluster.value) : [])
  readonly health = $derived.by(() => {
    if (this.cluster.error || !this.cluster.value) return 'unknown'
    const worst = this.findings[0]?.severity
    return worst === 'down' || worst === 'degraded' ? worst : 'good'
  })

  constructor(readonly api: Api) {}

  /**
   * Asks the operator to confirm a request. `shown` is the view that displays the data which the
   * request changes. That view is refreshed after the request.
   */
  ask(
    action: Action,
    values: Question['values'],
    request: () => Promise<unknown>,
    shown: { refresh(): void },
  ): void {
    this.question = { action, values, run: () => request().then(() => shown.refresh()) }
  }

  async #read(): Promise<ClusterView> {
    const [overview, { shards }, { reports }] = await Promise.all([
      this.api.call('get', '/v1/cluster'),
      this.api.call('get', '/v1/cluster/shards'),
      this.api.call('get', '/v1/cluster/health'),
    ])
    const view = { overview, shards, reports }
    const before = this.cluster.value
    const atMs = Date.now()
    this.api.setNodes(overview.nodes.map(({ client }) => client))
    this.points = appendPoint(this.points, atMs, reports)
    const changes = before ? describeChanges(before, view).map((text) => ({ atMs, text })) : []
    if (changes.length > 0)
      this.changes = [...changes.reverse(), ...this.changes].slice(0, CHANGES_MAX)
    return view
  }
}
