// A member who corrupts its own handshakes on the wire.

/**
 * Makes the page flip one bit in the GroupInfo signature of the next handshake that it sends over a
 * WebSocket. The framing stays intact, so only members can tell.
 */
export function corruptNextHandshake(page) {
  return page.evaluate(() => {
    /**
     * An MLSMessage with a GroupInfo: version, wire format, and the context's version and
     * ciphersuite.
     */
    const HEADER = [0, 1, 0, 4, 0, 1, 0, 1]
    const { send } = WebSocket.prototype
    WebSocket.prototype.send = function (frame) {
      const start = frame.findIndex((_, at) =>
        HEADER.every((byte, offset) => frame[at + offset] === byte),
      )
      if (start < 0) return send.call(this, frame)
      WebSocket.prototype.send = send
      // The protobuf length before it has two bytes for a small group.
      const length = (frame[start - 2] & 0x7f) | (frame[start - 1] << 7)
      const corrupted = frame.slice()
      corrupted[start + length - 1] ^= 1
      send.call(this, corrupted)
    }
  })
}
