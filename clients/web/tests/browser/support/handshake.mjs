// Makes a page act as a member who corrupts its own MLS handshakes on the wire.

/**
 * Makes the page flip one bit in the GroupInfo signature of the next handshake that it sends over a
 * WebSocket.
 *
 * The frame stays well-formed, so the node does not notice. Only the other members can detect the
 * corruption.
 */
export function corruptNextHandshake(page) {
  return page.evaluate(() => {
    /**
     * The first bytes of an MLSMessage that contains a GroupInfo: the version, the wire format, and
     * the group context's version and ciphersuite.
     */
    const HEADER = [0, 1, 0, 4, 0, 1, 0, 1]
    const { send } = WebSocket.prototype
    WebSocket.prototype.send = function (frame) {
      const start = frame.findIndex((_, at) =>
        HEADER.every((byte, offset) => frame[at + offset] === byte),
      )
      if (start < 0) return send.call(this, frame)
      WebSocket.prototype.send = send
      // The GroupInfo is preceded by its protobuf length, a varint that has two bytes for a small
      // group.
      const length = (frame[start - 2] & 0x7f) | (frame[start - 1] << 7)
      const corrupted = frame.slice()
      corrupted[start + length - 1] ^= 1
      send.call(this, corrupted)
    }
  })
}
