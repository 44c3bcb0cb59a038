// Hostile values for the fuzz targets: text, numbers, JSON and protobuf messages.

import { ScalarType, type DescField, type DescMessage } from '@bufbuild/protobuf'
import { BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import { deriveConversationId, direct, fromHex, group } from '../ids.js'
import type { Random } from './random.js'

export const ME = 'alice'
export const PEERS = [direct('mallory'), group('spam')]
export const CONVERSATIONS = PEERS.map((peer) => deriveConversationId(ME, peer))
export const ASSET_URI = `/v1.0/asset/${'ab'.repeat(16)}`

/**
 * Pieces of text that, when repeated, make long grapheme clusters, or many runs, tokens or escapes.
 */
const TEXT_UNITS = [
  '\u0301\u0316',
  '\u0f73',
  '\u0e33',
  '\u{1f3fd}',
  '\u{1f469}\u200d',
  '\u{1f1e9}',
  '\u0915\u094d',
  '\u1100',
  '\u0600',
  '\uff9e',
  '\u200b',
  '\u3099\u094d',
  '\ufdfa',
  '\u202e',
  'א',
  '漢',
  '™',
  'a',
  ' ',
  '\n',
  '\0',
  '"',
  '@',
  '.',
  '%',
  '&a=',
  '#',
]
const LARGE_NUMBERS = [
  200n,
  2n ** 31n,
  2n ** 32n,
  10n ** 15n,
  2n ** 53n - 1n,
  2n ** 53n,
  10n ** 16n,
  2n ** 63n,
  2n ** 64n - 1n,
]
const CODES = [
  'unavailable',
  'out_of_order',
  'wrong_predecessor',
  'conflict',
  'not_a_member',
  'rate_limited',
]

/** Returns up to 64 KiB of text that repeats a few of the `TEXT_UNITS`. */
export function hostileText(random: Random): string {
  const unit = Array.from({ length: 1 + random.below(3) }, () => random.pick(TEXT_UNITS)).join('')
  return `a${unit.repeat(random.pick([100, 2_000, 64_000]) / Buffer.byteLength(unit))}`
}

export function hostileNumber(random: Random): bigint {
  return random.oneIn(4) ? random.pick(LARGE_NUMBERS) : BigInt(random.below(6))
}

/** Returns the text of a JSON object. */
function hostileObject(random: Random): string {
  const count = random.pick([1, 47, 2_000, 30_000])
  return random.pick([
    `{"a":${'['.repeat(count)}${']'.repeat(count)}}`,
    `{"a":[${'0,'.repeat(count)}0]}`,
    '{"__proto__":{"a":1},"toString":1,"length":1e9}',
  ])
}

/**
 * Serializes `valid` as JSON, with about one in every `rarity` values replaced by a hostile one.
 */
export function hostileJson(random: Random, valid: unknown, rarity: number): string {
  const child = (value: unknown) => hostileJson(random, value, rarity)
  if (random.oneIn(rarity)) {
    if (Array.isArray(valid) && random.oneIn(2))
      return `[${Array(1_000)
        .fill(JSON.stringify(valid[0] ?? 0))
        .join()}]`
    return random.pick([
      'null',
      'true',
      '-1',
      '0.5',
      '1e999',
      '""',
      '[]',
      hostileObject(random),
      JSON.stringify(hostileText(random)),
    ])
  }
  if (typeof valid === 'number') return String(hostileNumber(random))
  if (typeof valid === 'boolean') return String(random.oneIn(3))
  if (Array.isArray(valid)) return `[${valid.map(child).join()}]`
  if (typeof valid !== 'object' || valid === null) return JSON.stringify(valid)
  return `{${Object.entries(valid)
    .map(([key, value]) => `"${key}":${child(value)}`)
    .join()}}`
}

/**
 * Encodes a hostile protobuf message. The fields come from the schema, so a field that is added
 * later is fuzzed too.
 */
export function hostileMessage(random: Random, schema: DescMessage): Uint8Array {
  const chosen = schema.members.map((member) =>
    member.kind === 'oneof' ? random.pick(member.fields) : member,
  )
  const isPresent = (field: DescField) =>
    field.oneof ||
    field.name === 'conversation' ||
    (field.proto.proto3Optional ? random.oneIn(3) : !random.oneIn(5))
  return Buffer.concat(
    chosen.filter(isPresent).flatMap((field) => {
      if (field.fieldKind !== 'list') return [hostileField(random, field)]
      if (!random.oneIn(20))
        return Array.from({ length: 1 + random.below(3) }, () => hostileField(random, field))
      const item = random.oneIn(2)
        ? hostileField(random, field)
        : delimited(field, new Uint8Array())
      return [
        Buffer.alloc(
          item.length * Math.ceil(random.pick([4_000, 60_000, 900_000]) / item.length),
          item,
        ),
      ]
    }),
  )
}

/** Encodes one field with its tag. */
export function hostileField(random: Random, field: DescField): Uint8Array {
  if (field.message) return delimited(field, hostileMessage(random, field.message))
  const tagged = (type: WireType) => new BinaryWriter().tag(field.number, type)
  switch (field.scalar) {
    case ScalarType.STRING:
      return delimited(field, Buffer.from(stringFor(random, field.name)))
    case ScalarType.BYTES:
      return delimited(
        field,
        field.name === 'conversation' && !random.oneIn(50)
          ? fromHex(random.pick(CONVERSATIONS))
          : random.bytes(random.pick([0, 0, 16])),
      )
    case ScalarType.FIXED64:
      return tagged(WireType.Bit64).fixed64(hostileNumber(random)).finish()
    case ScalarType.BOOL:
      return tagged(WireType.Varint).bool(random.oneIn(3)).finish()
    default:
      return tagged(WireType.Varint).uint64(hostileNumber(random)).finish()
  }
}

export function delimited(field: DescField, bytes: Uint8Array): Uint8Array {
  return new BinaryWriter().tag(field.number, WireType.LengthDelimited).bytes(bytes).finish()
}

function stringFor(random: Random, name: string): string {
  if (name === 'custom') return hostileObject(random)
  if (name === 'code') return random.pick(CODES)
  if (name === 'attachment_uris')
    return `${ASSET_URI}#width=${random.oneIn(4) ? hostileText(random) : hostileNumber(random)}`
  return random.oneIn(name === 'text' ? 2 : 12)
    ? hostileText(random)
    : random.pick([ME, 'mallory', 'mallory', 'spam', '__proto__'])
}
