// Tests how requests are built. `npm run check` fails if the compiler accepts a line that is marked
// as an expected error.

import { expect, test } from 'vitest'
import { route } from './rest/transport.js'
import type { Narrowed } from './routes.js'

test('placeholders are encoded, absent parameters are left out, and arrays are repeated', () => {
  const path = { group: 'a/b' }
  const query = { after: undefined, limit: 0 }
  expect(route('get', '/v1/groups/{group}/members', { path, query }).target).toBe(
    '/v1/groups/a%2Fb/members?limit=0',
  )
  expect(route('get', '/v1/users', { query: { id: ['ann', 'b&n'] } }).target).toBe(
    '/v1/users?id=ann&id=b%26n',
  )
})

test('an id that would name another route is refused under the name of its argument', () => {
  expect(() => route('put', '/v1/blocks/{user}', { path: { user: '..' } })).toThrow('`userId`')
  // @ts-expect-error The path parameter is missing.
  expect(() => route('delete', '/v1/groups/{group}')).toThrow('`groupId`')
})

/** Never called. */
export function requestsThatMustNotCompile(): void {
  const query = { limit: 1, renamed: 1 }
  const body = { hideRead: true, renamed: true }
  // @ts-expect-error The route has another method.
  route('post', '/v1/unread')
  // @ts-expect-error The body is missing.
  route('put', '/v1/users/me/profile')
  // @ts-expect-error A variable has an unknown parameter.
  route('get', '/v1/users', { query })
  // @ts-expect-error A spread has an unknown field.
  route('put', '/v1/users/me/settings', { body: { ...body } })
  // @ts-expect-error A field has the wrong type.
  route('put', '/v1/users/me/settings', { body: { hideRead: 'yes' } })
}

// @ts-expect-error The response lacks an optional field of the public type.
export type Renamed = Narrowed<{ id: string; renamed?: string }, { id: string; avatar?: string }>
