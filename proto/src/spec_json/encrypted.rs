//! End-to-end encrypted content in the JSON protocol. It is written as base64, so a client can
//! store it or pass it to a device that has the keys.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use chat::{EncryptedPayload, MlsContent};

use super::writer::JsonWriter;

/// Writes `"sealed":{"epoch","message"}` or `"sealed":{"epoch","handshake":{…}}`, where the
/// handshake has `commit`, `welcome`, `groupInfo` and `change`. A silent message also has
/// `"silent":true`.
pub(super) fn write_sealed(out: &mut JsonWriter, sealed: &EncryptedPayload) {
    out.key("sealed");
    out.open(b'{');
    out.key("epoch");
    out.number(sealed.epoch.0);
    match &sealed.content {
        MlsContent::Message(message) => write_base64(out, "message", message),
        MlsContent::Handshake(handshake) => {
            out.key("handshake");
            out.open(b'{');
            write_base64(out, "commit", &handshake.commit);
            write_base64(out, "welcome", &handshake.welcome);
            write_base64(out, "groupInfo", &handshake.group_info);
            out.key("change");
            out.number(handshake.change.0);
            out.close(b'}');
        }
    }
    if sealed.silent {
        out.key("silent");
        out.boolean(true);
    }
    out.close(b'}');
}

fn write_base64(out: &mut JsonWriter, name: &'static str, bytes: &[u8]) {
    out.key(name);
    out.unescaped_string(Base64Display::new(bytes, &STANDARD));
}
