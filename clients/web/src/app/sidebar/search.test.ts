import { expect, test } from 'vitest'
import { containsText } from './search'

test.each([
  ['Le Café du coin', 'cafe'],
  ['re\u0301sume\u0301', 'RÉSUMÉ'],
  ['Hauptstraße', 'strasse'],
  ['Işık İzmir', 'isik izmir'],
  ['Søren Łódź 🎉', 'soren lodz'],
  ['Đà Nẵng', 'da nang'],
  ['ΟΔΟΣ', 'οδός'],
  ['أَحْمـد', 'احمد'],
  ['שָׁלוֹם', 'שלום'],
  ['ｶﾞｲﾄﾞ', 'がいど'],
  ['去上海出差', '上海'],
  ['ไปกินกาแฟกัน', 'กาแ'],
  ['', ''],
])('%s contains %s', (text, query) => {
  expect(containsText(text, query)).toBe(true)
})

test.each([
  ['海上', '上海'],
  ['काम', 'कम'],
  ['cafe', 'cafes'],
  ['team 🎉', '🍕'],
])('%s does not contain %s', (text, query) => {
  expect(containsText(text, query)).toBe(false)
})
