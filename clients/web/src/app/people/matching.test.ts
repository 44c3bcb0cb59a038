import { expect, test } from 'vitest'
import { mentionQuery } from '../composer/mention-query'
import { matchPeople } from './matching'

test('people match by the start of the id or of a word of the name, and ids come first', () => {
  const names: Record<string, string> = {
    mallory: 'zoe',
    zoey: 'Z',
    zoe: 'Zoë Müller',
    ben: 'Benzoe',
  }
  const match = (query: string) => matchPeople(Object.keys(names), query, (user) => names[user]!)
  expect([match('zoe'), match('MUL zo'), match('')]).toEqual([
    ['zoe', 'zoey', 'mallory'],
    ['zoe'],
    Object.keys(names),
  ])
})

test.each([
  ['小明', '王小明', true],
  ['민수', '김민수', true],
  ['山田花子', '山田 花子', true],
  ['bo', '王Bob', true],
  ['luna', '✨Luna✨', true],
  ['marie', 'Anne-Marie', true],
  ['lukasz strasse', 'Łukasz Straße', true],
  ['明小', '王小明', false],
  ['una', '✨Luna✨', false],
])('%s finds the name %s: %s', (query, name, isMatch) => {
  expect(matchPeople(['x'], query, () => name)).toEqual(isMatch ? ['x'] : [])
})

test.each([
  ['@|', { start: 0, query: '' }],
  ['hi (@Zo|e', { start: 4, query: 'Zo' }],
  ['me@exa|', undefined],
  ['@zoe |', undefined],
  ['|@', undefined],
])('the mention being typed in %s', (marked, expected) => {
  expect(mentionQuery(marked.replace('|', ''), marked.indexOf('|'))).toEqual(expected)
})
