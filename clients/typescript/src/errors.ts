// Defines `SynodError`, with which the SDK's calls reject, and `Problem`, the plain record in which
// such an error is stored.

/** Why a request failed. `code` is listed in docs/reference/protocol.md, Problem codes. */
export interface Problem {
  code: string
  detail: string
  /** Whether the same request may succeed later. */
  retryable: boolean
  /** Milliseconds to wait before a retry; 0 if the node did not say. */
  retryAfter: number
  /** The request may have taken effect. */
  unknown: boolean
  /**
   * A number whose meaning depends on `code`, such as the size limit for `too_large` or the next
   * order number for `out_of_order`. It is 0 if the problem has none.
   */
  expected: number
  status?: number | undefined
  field?: string | undefined
  line?: number | undefined
  requestId?: string | undefined
}

/** A request was refused, or the cluster could not be reached. */
export class SynodError extends Error {
  override readonly name = 'SynodError'
  /** A stable code such as `blocked` or `rate_limited`. Branch on this, not on the message. */
  readonly code: string
  /** The HTTP status; undefined if the error did not come in an HTTP response. */
  readonly status: number | undefined
  /** Whether the same call may succeed later. */
  readonly retryable: boolean
  /** The part of the request that is invalid. */
  readonly field: string | undefined
  /** The number of the line that an import refused, from 1. */
  readonly line: number | undefined
  /** Identifies the request in the node's log. */
  readonly requestId: string | undefined

  constructor(
    readonly problem: Problem,
    options?: { cause?: unknown },
  ) {
    super(problem.detail, options)
    this.code = problem.code
    this.status = problem.status
    this.retryable = problem.retryable
    this.field = problem.field
    this.line = problem.line
    this.requestId = problem.requestId
  }
}

/** Returns a problem that arose in this process. It is permanent unless `rest` says otherwise. */
export function localProblem(code: string, detail: string, rest: Partial<Problem> = {}): Problem {
  return { code, detail, retryable: false, retryAfter: 0, unknown: false, expected: 0, ...rest }
}

export function invalid(field: string, detail: string): SynodError {
  return new SynodError(localProblem('invalid_request', `\`${field}\` ${detail}.`, { field }))
}

/**
 * Returns the error for an invalid response. The response may have come from a proxy instead of the
 * node, so it is treated as a lost response: the outcome of the request is unknown.
 */
export function invalidResponse(cause?: unknown): SynodError {
  return new SynodError(
    localProblem('unavailable', 'The server sent an invalid response.', {
      retryable: true,
      unknown: true,
    }),
    { cause },
  )
}

/**
 * Returns the error for a sign-in or a renewal that a node answered with the session of another
 * user or device.
 */
export function sessionMismatch(): SynodError {
  return new SynodError(
    localProblem(
      'session_mismatch',
      'The server answered for another user or device, so the answer was ignored. If this lasts, tell its operator.',
    ),
  )
}

export function notInChannel(feature: string): SynodError {
  return new SynodError(localProblem('unsupported_in_channel', `A channel has no ${feature}.`))
}

export const SIGNED_OUT = localProblem('unauthenticated', 'You are signed out.')
export const CLOSED = localProblem('closed', 'The client is closed.', { unknown: true })

/** Whether the request might succeed with a new access token. */
export function isAuthProblem({ code }: Problem): boolean {
  return ['unauthenticated', 'session_ended', 'user_deleted'].includes(code)
}
