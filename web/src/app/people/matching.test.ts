import { expect, test } from 'vitest'
import { mentionQuery } from '../composer/mention-query'
import { matchPeople } from './matching'

test('people match by the start of the id or of a word of the name, and ids come first', () => {
  const names: Record<string, string> = { mallory: 'zoe', zoey: 'Z', zoe: 'Zoë Müller', ben: 'Benzoe' }
  const match = (query: string) => matchPeople(Object.keys(names), query, (user) => names[user]!)
  expect([match('zoe'), match('MUL zo'), match('')]).toEqual([['zoe', 'zoey', 'mallory'], ['zoe'], Object.keys(names)])
})

test.each([
  ['@|', { start: 0, query: '' }], ['hi (@Zo|e', { start: 4, query: 'Zo' }], ['me@exa|', undefined], ['@zoe |', undefined], ['|@', undefined],
])('the mention being typed in %s', (marked, expected) => {
  expect(mentionQuery(marked.replace('|', ''), marked.indexOf('|'))).toEqual(expected)
})
