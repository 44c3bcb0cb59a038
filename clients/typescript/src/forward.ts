// Forwarding: turns a received message into the content of a new one.
//
// The copy refers to the same uploaded asset as the original only if both conversations are
// plaintext. Otherwise the file is downloaded and queued like a new file, so the outbox uploads it
// with a fresh key, or unencrypted. A file's key therefore never leaves its conversation, and the
// cluster cannot link an encrypted copy to its original by id.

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
  /**
   * The custom data for the copy. The original's custom data is not copied, since it may be private
   * to the original conversation.
   */
  custom?: CustomData
  /** Defaults to a random id. */
  messageId?: string
  /**
   * Cancels the call, which then rejects with the signal's reason. It has no effect once the copy
   * is queued.
   */
  signal?: AbortSignal
}

/**
 * Whether the sender labelled the message as forwarded. A forwarded message does not name the
 * original's author, because nothing could prove who that was.
 */
export function isForwarded({ custom }: { custom?: CustomData | undefined }): boolean {
  return custom?.[FORWARDED_FIELD] === true
}

/** Whether the message has content that `forward` can copy. */
export function canForward(message: Message): boolean {
  return isReadable(message) && (message.text !== '' || message.uris.length > 0)
}

/**
 * Returns the content for a copy of `message` that is to be sent to the conversation `target`.
 * `target` is undefined if this device does not know that conversation yet.
 */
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
      // This URI is not an asset of the cluster, so forward it as a link. If the message was
      // encrypted, drop the URI's fragment, because it may hold a file's key.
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
