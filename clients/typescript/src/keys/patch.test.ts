// Tests that the ts-mls patch applies only to the reviewed version.

import { expect, test } from 'vitest'
import { patchTsMls } from '../../patch-ts-mls.js'

const transform = patchTsMls.transform as (code: string, id: string) => { code: string } | undefined

test('the patch rejects another version of the library', () => {
  expect(() =>
    transform('export const other = 1', '/node_modules/ts-mls/dist/src/clientState.js'),
  ).toThrow(/exactly one occurrence/)
  expect(transform('as it is', '/node_modules/ts-mls/dist/src/commit.js')?.code).toBe('as it is')
  expect(transform('as it is', '/src/clientState.js')).toBeUndefined()
})
