//! Tests of the key backup's entries.

use proto::frames::{BackedUpContact, BackedUpIdentity};

use super::simulation::user;
use crate::backup::{
    BackupKey, RecoveryKey, decrypt_identity, encrypt, encrypt_identity, message_entry_id,
    parse_message_entry_id,
};
use crate::migration::decrypt_contact;

#[test]
fn entry_id_names_the_conversation_and_the_seq_in_hexadecimal() {
    let conversation = chat::ConversationId::direct(&user("anna"), &user("ben"));
    let id = chat::CanonicalId { conversation, seq: chat::Seq(26) };
    assert_eq!(message_entry_id(id), format!("m/{conversation}/000000000000001a"));
    assert_eq!(parse_message_entry_id(&message_entry_id(id)), Some(id));
}

#[test]
fn contact_is_backed_up_whatever_the_length_of_its_id() {
    let key = BackupKey::derive(&RecoveryKey::generate());
    let content = BackedUpIdentity { changed_at: 7, ..Default::default() };
    for length in [1, 158, 159, 255] {
        let contact = user(&"a".repeat(length));
        let entry = encrypt_identity(&key, &user("anna"), &contact, &content);
        assert!(chat::BackupEntryId::parse(&entry.id).is_ok(), "{}", entry.id);
        assert_eq!(entry.id.starts_with("i/a"), length <= 158);
        let restored = decrypt_identity(&key, &user("anna"), &entry);
        assert_eq!(restored, Some((contact, content.clone())));
    }
}

#[test]
fn contact_of_version_0_1_is_read_but_never_as_an_identity() {
    let key = BackupKey::derive(&RecoveryKey::generate());
    for signature_keys in [vec![], vec![vec![1; 32].into()]] {
        let expected = (user("ben"), !signature_keys.is_empty());
        let content = BackedUpContact { signature_keys, ..Default::default() };
        let entry = encrypt(&key, &user("anna"), "v/ben".into(), &content);
        assert_eq!(decrypt_contact(&key, &user("anna"), &entry), Some(expected));
        assert_eq!(decrypt_identity(&key, &user("anna"), &entry), None);
    }
}
