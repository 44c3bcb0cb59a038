import { expect, test } from 'vitest'
import { editedMentions } from './edited-mentions'

test.each([
  ['a correction changes nothing', 'helo @ann', 'hello @ann', ['ann'], undefined],
  ['a former member stays mentioned', 'helo @ann', 'hello @ann', [], undefined],
  ['a name is replaced', 'hello @ann', 'hello @bob', ['bob'], ['bob']],
  ['the last name is removed', 'hello @ann', 'hello', [], []],
  ['a mention without a name in the text stays', 'hello', 'hello @bob', ['bob'], ['ann', 'bob']],
])('%s', (_, text, edited, named, expected) => {
  expect(editedMentions({ text, mentions: ['ann'] }, edited, named)).toEqual(expected)
})
