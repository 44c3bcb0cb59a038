// `client.keyBackup`: the calls and the status of the key backup.
//
// The calls work in any tab. The calling tab stores the backup's keys, and the leader tab then does
// the uploading and restoring (sync.ts).

import { localProblem, SynodError } from '../errors.js'
import type { CallKeys } from '../keys/calls.js'
import { LiveQuery, type ChangeSource } from '../observable.js'
import type { RestClient } from '../rest.js'
import type { KeyBackup, KeyBackupStatus } from '../types.js'
import { BackupApi } from './api.js'
import type { BackupState } from './queue.js'
import type { BackupStore } from './store.js'

/**
 * How often the backup's status is fetched from the cluster while the application observes it. A
 * failed request is repeated sooner, after `REFRESH_RETRY_MS`.
 */
const REFRESH_INTERVAL_MS = 60_000
const REFRESH_RETRY_MS = 10_000
/** How long `wouldLoseHistory` waits for the upload. */
const FLUSH_TIMEOUT_MS = 10_000

const NO_BACKUP = localProblem('not_found', 'This account has no key backup.')
const WRONG_KEY = localProblem(
  'wrong_recovery_key',
  'This is not the recovery key of the current backup. Check it for typing errors.',
)

export interface KeyBackupHost {
  readonly source: ChangeSource & { readonly userId: string | undefined }
  readonly store: BackupStore
  readonly rest: Pick<RestClient, 'call'>
  readonly call: CallKeys
  /** Returns the signed-in user, or throws. */
  requireUser(): string
  /** Tells all tabs that the store changed. */
  onChanged(): void
  /** Asks the leader tab to work on the backup now. */
  syncNow(): void
}

function toStatus(state: BackupState | undefined): KeyBackupStatus {
  const idle = { pending: 0, restored: 0, damaged: 0, uploaded: false, loading: false }
  if (!state) return { ...idle, state: 'unknown', loading: true }
  if (state.status !== 'active') return { ...idle, state: state.status, stopped: state.stopped }
  const { pending, restored, damaged, restore, backlogBefore, problem } = state
  return {
    state: 'active',
    pending,
    restored,
    damaged,
    problem,
    loading: false,
    uploaded: pending === 0 && !backlogBefore,
    restoreProgress: restore && Math.min(1, restore.done / restore.total),
  }
}

export function keyBackup({
  source,
  store,
  rest,
  call,
  requireUser,
  onChanged,
  syncNow,
}: KeyBackupHost): KeyBackup {
  const api = new BackupApi(rest)
  let due = { user: '', at: 0, wasAnswered: false }

  async function refresh(): Promise<void> {
    const user = requireUser()
    const state = await store.state()
    await store.observe(
      user,
      state?.status === 'active' ? state.keys.keyId : undefined,
      (await api.summary())?.keyId,
    )
    due = { user, at: Date.now() + REFRESH_INTERVAL_MS, wasAnswered: true }
    onChanged()
  }

  const { subscribe, getSnapshot, load } = new LiveQuery(source, toStatus(undefined), async () => {
    const user = source.userId
    if (!user) return { ...toStatus(undefined), loading: false }
    const { wasAnswered } = due
    const state = await store.progress()
    // Fetch the status from the cluster if the user has changed or a refresh is due. Also fetch it
    // if the stored state has disappeared: signing out erases that state, and the same user may
    // sign in again at once.
    if (user !== due.user || Date.now() >= due.at || (wasAnswered && !state)) {
      due = { user, at: Date.now() + REFRESH_RETRY_MS, wasAnswered: false }
      refresh().catch((error: unknown) => {
        if (!(error instanceof SynodError)) source.report(error)
      })
    }
    return toStatus(state)
  })

  /**
   * Resolves with the first status for which `wanted` returns true. Resolves with undefined after
   * `timeoutMs`, or once the client is closed.
   */
  function waitFor(
    wanted: (status: KeyBackupStatus) => boolean,
    timeoutMs?: number,
  ): Promise<KeyBackupStatus | undefined> {
    return new Promise((resolve, reject) => {
      const end = () => {
        clearTimeout(timer)
        unsubscribe()
      }
      const finish = (status?: KeyBackupStatus) => {
        end()
        resolve(status)
      }
      const check = () => {
        if (source.isClosed) return finish()
        store
          .progress()
          .then(toStatus)
          .then(
            (status) => {
              if (wanted(status)) finish(status)
            },
            (error: Error) => {
              end()
              reject(error)
            },
          )
      }
      const timer = timeoutMs === undefined ? undefined : setTimeout(finish, timeoutMs)
      const unsubscribe = source.onChange(check)
      check()
    })
  }

  async function create(replaces: string | undefined): Promise<string> {
    const user = requireUser()
    const recoveryKey = await call('newRecoveryKey')
    const keys = await call('deriveBackupKeys', recoveryKey)
    // Create the backup in the cluster before storing its keys on this device. A request that fails
    // may still have created the backup, but the user never gets its recovery key, so this device
    // must not start using it.
    await api.create(keys.keyId, replaces).catch((error: unknown) => {
      due.at = 0 // Another device has created a backup, or the request took effect after all.
      onChanged()
      throw error
    })
    await store.activate(user, keys, 0)
    onChanged()
    syncNow()
    return recoveryKey
  }

  return {
    subscribe,
    getSnapshot,
    load,
    refresh,
    create: () => create(undefined),
    async replace() {
      requireUser()
      return create((await api.summary())?.keyId)
    },
    async unlock(recoveryKey) {
      const user = requireUser()
      const keys = await call('deriveBackupKeys', String(recoveryKey))
      const summary = await api.summary()
      if (summary?.keyId !== keys.keyId) throw new SynodError(summary ? WRONG_KEY : NO_BACKUP)
      await store.activate(user, keys, summary.entries)
      onChanged()
      syncNow()
    },
    async restored() {
      const status = await waitFor(({ restoreProgress }) => restoreProgress === undefined)
      return status ?? getSnapshot()
    },
    async delete() {
      const user = requireUser()
      await api.delete()
      await store.deactivate(user)
      onChanged()
    },
    async wouldLoseHistory() {
      requireUser()
      if (!(await store.hasPlaintexts())) return false
      const state = await store.state()
      if (state?.status !== 'active') return true
      await store.setProblem(state.keys.keyId, undefined)
      syncNow()
      // While offline, use the last known state.
      await refresh().catch((error: unknown) => {
        if (!(error instanceof SynodError)) throw error
      })
      const status = await waitFor(
        ({ state, uploaded, problem }) => state !== 'active' || uploaded || problem !== undefined,
        FLUSH_TIMEOUT_MS,
      )
      return !status?.uploaded
    },
  }
}
