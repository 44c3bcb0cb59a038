// Forwarding: turns a received message into the content of a new one.
//
// An asset is shared only between plaintext conversations. Any other file is downloaded and queued
// like a new one, so the outbox uploads it with a fresh key or with none. A file's key therefore
// never leaves its conversation, and the cluster cannot link an encrypted copy to its original by id.

import { invalid } from './errors.js'
import { isEncryptedFile, mediaInfo } from './files/uri.js'
import {
  assetId,
  isReadable,
  type Conversation,
  type CustomData,
  type Message,
  type OutgoingFile,
} from './records.js'

/** The field of `custom` that is `true` in a forwarded message. */
const FORWARDED_FIELD = 'synod.forwarded'

export interface ForwardOptions {
  /** The copy's custom data. That of the original is not copied, since it may be private to its conversation. */
  custom?: CustomData
  /** Defaults to a random id. */
  messageId?: string
  /** Cancels the call until the copy is queued. It then rejects with the signal's reason. */
  signal?: AbortSignal
}

/** Whether the sender labelled the message as forwarded. The original's author is not named: nothing could prove it. */
export function isForwarded({ custom }: { custom?: CustomData | undefined }): boolean {
  return custom?.[FORWARDED_FIELD] === true
}

/** Whether the message has content that `forward` can copy. */
export function canForward(message: Message): boolean {
  return isReadable(message) && (message.text !== '' || message.uris.length > 0)
}

/** Returns the content of a copy of `message` for `target`, which is undefined if this device does not know it yet. */
export async function forwardedContent(
  message: Message,
  target: Conversation | undefined,
  custom: CustomData | undefined,
  download: (uri: string) => Promise<Blob>,
): Promise<Pick<Message, 'text' | 'linkPreview'> & { custom: CustomData; files: OutgoingFile[] }> {
  if (!Array.isArray(message?.uris) || !canForward(message))
    throw invalid('message', 'must be a readable message that is not deleted')
  const isTargetPlain =
    target !== undefined &&
    (target.listed === true || target.last > 0) &&
    !target.encrypted &&
    !target.encryptionRequested
  const files: OutgoingFile[] = []
  for (const uri of message.uris) {
    const asset = assetId(uri)
    if (!asset) {
      // A fragment may be a file's key.
      const link = message.encryption ? uri.split('#')[0]! : uri
      files.push({ name: link, type: '', size: 0, uri: link })
      continue
    }
    const {
      name = '',
      type = '',
      size = 0,
    } = message.attachments?.find((attachment) => attachment.asset === asset) ?? {}
    if (isTargetPlain && !message.encryption && !isEncryptedFile(uri)) {
      files.push({ name, type, size, uri })
    } else {
      const blob = await download(uri)
      // The sender of an encrypted message can claim any type, but an upload needs a valid one.
      files.push({
        name,
        type: /^[\w.+-]+\/[\w.+-]+/.exec(type)?.[0] ?? '',
        size: blob.size,
        blob,
        ...mediaInfo(uri),
      })
    }
  }
  const { text, linkPreview } = message
  return {
    text,
    custom: { ...custom, [FORWARDED_FIELD]: true },
    files,
    ...(linkPreview && { linkPreview }),
  }
}
