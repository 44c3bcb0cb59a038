//! The demo's bots, their conversations and their message texts.
//!
//! Each text ends with a tag that identifies its conversation, bot and number. The checker
//! identifies messages by that tag alone. Messages from human users have none.

use chat::{ConversationId, GroupId, UserId};
use rand::{Rng, seq::IndexedRandom as _};

use super::checker::{BotIndex, ChatIndex, MessageTag};

const BOT_NAMES: [&str; 6] = ["ada", "ben", "cleo", "dan", "eva", "finn"];

const PHRASES: [&str; 24] = [
    "did you see the heron on the roof?",
    "the kettle is on",
    "train is late again, save me a seat",
    "found your umbrella, it was in the tram",
    "who took the blue bicycle?",
    "the bread came out well this time",
    "meeting moved to four",
    "no, the other left",
    "it is snowing sideways",
    "I counted the chairs twice, eleven",
    "the printer only believes in tuesdays",
    "your cat is on the neighbours' balcony",
    "soup or dumplings?",
    "dumplings. always dumplings",
    "the map is upside down",
    "left the key under the third pot",
    "that was the fourth pot",
    "the lighthouse keeper says hello",
    "rehearsal at seven, bring the cello",
    "can you hear the owls?",
    "the ferry runs until midnight",
    "I owe you two coffees",
    "three, but who is counting",
    "everything survives if you write it down thrice",
];

/// One conversation of the bots.
#[derive(Debug, Clone)]
pub(crate) struct BotConversation {
    /// Display name.
    pub(crate) name: String,
    pub(crate) members: Vec<BotIndex>,
    pub(crate) address: ConversationAddress,
    pub(crate) id: ConversationId,
}

#[derive(Debug, Clone)]
pub(crate) enum ConversationAddress {
    /// The two users of a direct conversation.
    Direct(UserId, UserId),
    Group(GroupId),
}

/// All bots and conversations of one run.
#[derive(Debug, Clone)]
pub(crate) struct Roster {
    pub(crate) users: Vec<UserId>,
    pub(crate) conversations: Vec<BotConversation>,
}

impl Roster {
    /// Returns the roster for the `run`-th run in a demo directory. Each run uses new names, so
    /// that its conversations start empty.
    pub(crate) fn new(run: u64) -> Roster {
        let suffix = if run == 1 { String::new() } else { format!("-{run}") };
        let user = |name: &&str| UserId::parse(&format!("{name}{suffix}")).expect("a valid ID");
        let users: Vec<UserId> = BOT_NAMES.iter().map(user).collect();
        let mut conversations = Vec::new();
        for a in 0..users.len() {
            let b = (a + 1) % users.len();
            let low = users[a].clone();
            let high = users[b].clone();
            conversations.push(BotConversation {
                name: format!("{} & {}", BOT_NAMES[a], BOT_NAMES[b]),
                members: vec![a, b],
                id: ConversationId::direct(&low, &high),
                address: ConversationAddress::Direct(low, high),
            });
        }
        for (name, members) in [
            ("lobby", (0..users.len()).collect::<Vec<_>>()),
            ("kitchen", vec![0, 1, 2, 3]),
            ("garden", vec![2, 3, 4, 5]),
        ] {
            let group = GroupId::parse(&format!("{name}{suffix}")).expect("a valid ID");
            conversations.push(BotConversation {
                name: name.to_owned(),
                members,
                id: ConversationId::group(&group),
                address: ConversationAddress::Group(group),
            });
        }
        Roster { users, conversations }
    }

    /// Returns the conversations that `bot` is a member of.
    pub(crate) fn conversations_of(&self, bot: BotIndex) -> Vec<ChatIndex> {
        (0..self.conversations.len())
            .filter(|chat| self.conversations[*chat].members.contains(&bot))
            .collect()
    }

    /// Returns the index of the conversation with this ID.
    pub(crate) fn find_conversation(&self, id: &[u8]) -> Option<ChatIndex> {
        self.conversations
            .iter()
            .position(|conversation| conversation.id.as_bytes().as_slice() == id)
    }

    /// Returns the path segment under `/messages/` by which `bot` reads a conversation: the other
    /// user or the group.
    pub(crate) fn history_path(&self, chat: ChatIndex, bot: BotIndex) -> &str {
        match &self.conversations[chat].address {
            ConversationAddress::Direct(low, high) if *low == self.users[bot] => high.as_str(),
            ConversationAddress::Direct(low, _) => low.as_str(),
            ConversationAddress::Group(group) => group.as_str(),
        }
    }

    /// Splits a message into its tag and its text.
    ///
    /// The tag is ignored unless it names the message's sender, because a human user may copy a
    /// bot's text, tag included.
    pub(crate) fn parse_message<'a>(
        &self,
        sender: &str,
        text: &'a str,
    ) -> (Option<MessageTag>, &'a str) {
        let (tag, line) = parse_tag(text);
        let is_sender = |bot: BotIndex| self.users.get(bot).is_some_and(|it| it.as_str() == sender);
        (tag.filter(|tag| is_sender(tag.bot)), line)
    }

    /// Greedily picks a small set of bots that together can read every conversation.
    pub(crate) fn readers(&self) -> Vec<BotIndex> {
        let mut uncovered: Vec<ChatIndex> = (0..self.conversations.len()).collect();
        let mut readers = Vec::new();
        for bot in 0..self.users.len() {
            let before = uncovered.len();
            uncovered.retain(|chat| !self.conversations[*chat].members.contains(&bot));
            if uncovered.len() < before {
                readers.push(bot);
            }
        }
        readers
    }
}

/// Returns a random phrase followed by the tag.
pub(crate) fn tagged_text(rng: &mut impl Rng, tag: MessageTag) -> String {
    let phrase = PHRASES.choose(rng).expect("the list is not empty");
    format!("{phrase} #{}.{}.{}", tag.chat, tag.bot, tag.number)
}

/// Splits a text into its tag, if any, and the text before it.
fn parse_tag(text: &str) -> (Option<MessageTag>, &str) {
    let try_parse = || {
        let (line, tag) = text.rsplit_once(" #")?;
        let mut numbers = tag.split('.');
        let tag = MessageTag {
            chat: numbers.next()?.parse().ok()?,
            bot: numbers.next()?.parse().ok()?,
            number: numbers.next()?.parse().ok()?,
        };
        numbers.next().is_none().then_some((Some(tag), line))
    };
    try_parse().unwrap_or((None, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_round_trips_and_ordinary_text_has_none() {
        let tag = MessageTag { chat: 7, bot: 2, number: 123 };
        let text = tagged_text(&mut common::random::seeded_rng(1, 1), tag);
        let (parsed_tag, line) = parse_tag(&text);
        assert_eq!(parsed_tag, Some(tag));
        assert!(PHRASES.contains(&line));
        for text in ["hello", "we are #1", "see #1.2", "issue #1.2.3.4", "#", ""] {
            assert_eq!(parse_tag(text), (None, text));
        }
    }

    #[test]
    fn tag_that_a_human_copied_is_ignored() {
        let roster = Roster::new(1);
        let text = "hello #6.0.1";
        assert!(roster.parse_message("ada", text).0.is_some());
        assert_eq!(roster.parse_message("alice", text).0, None);
    }

    #[test]
    fn readers_cover_every_conversation() {
        let roster = Roster::new(1);
        let readers = roster.readers();
        assert!(readers.len() < roster.users.len());
        for conversation in &roster.conversations {
            assert!(
                readers.iter().any(|bot| conversation.members.contains(bot)),
                "{}",
                conversation.name
            );
        }
    }

    #[test]
    fn each_run_has_its_own_conversations_found_by_id() {
        let first = Roster::new(1);
        let second = Roster::new(2);
        for (chat, conversation) in first.conversations.iter().enumerate() {
            assert_eq!(first.find_conversation(conversation.id.as_bytes()), Some(chat));
            assert_eq!(second.find_conversation(conversation.id.as_bytes()), None);
        }
        assert_eq!(first.history_path(0, 0), "ben");
        assert_eq!(first.history_path(0, 1), "ada");
    }
}
