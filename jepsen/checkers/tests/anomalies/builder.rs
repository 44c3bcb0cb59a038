//! A builder for test histories. It also maintains the log that a correct system would have, from
//! which it derives deliveries and reads.

use checkers::*;
use std::collections::BTreeMap;

/// Returns an arbitrary payload hash derived from `seed`.
pub(crate) fn sample_hash(seed: u64) -> u64 {
    payload_hash("m", &seed.to_string())
}

/// Returns the payload hash that a device's message with this order number has by default.
fn default_hash(device: &str, order: u64) -> u64 {
    payload_hash(device, &order.to_string())
}

#[derive(Clone, Default)]
pub(crate) struct HistoryBuilder {
    names: Interner,
    ops: Vec<Op>,
    logs: BTreeMap<String, Vec<MessageEntry>>,
    time: u64,
    process: u32,
}

impl HistoryBuilder {
    pub(crate) fn new() -> HistoryBuilder {
        HistoryBuilder::default()
    }

    pub(crate) fn finish(self) -> History {
        History::new(self.ops, self.names)
    }

    pub(crate) fn conv(&self, name: &str) -> ConversationRef {
        self.names.clone().conversation(name)
    }

    pub(crate) fn device(&self, name: &str) -> DeviceRef {
        self.names.clone().device_by_name(name)
    }

    pub(crate) fn user(&self, name: &str) -> UserRef {
        self.names.clone().user(name)
    }

    pub(crate) fn asset(&mut self, name: &str) -> u32 {
        self.names.asset(name)
    }

    pub(crate) fn inbox_entry(&self, conv: &str, last: u64, unread: u64) -> InboxEntry {
        InboxEntry { conv: self.conv(conv), last_seq: last, unread, is_unread_capped: false }
    }

    pub(crate) fn wait(&mut self, time: u64) {
        self.time += time;
    }

    fn record(&mut self, process: u32, kind: OpKind, value: OpValue) {
        self.time += 10;
        let index = self.ops.len() as u64;
        self.ops.push(Op {
            index,
            time: self.time,
            process,
            kind,
            node: 1,
            transport: OpTransport::Quic,
            value,
        });
    }

    fn new_process(&mut self) -> u32 {
        self.process += 1;
        self.process
    }

    pub(crate) fn observe(&mut self, value: OpValue) {
        self.record(0, OpKind::Ok, value);
    }

    pub(crate) fn request(&mut self, invocation: OpValue, kind: OpKind, completion: OpValue) {
        let process = self.new_process();
        self.record(process, OpKind::Invoke, invocation);
        self.record(process, kind, completion);
    }

    pub(crate) fn fault(&mut self, name: &str, phase: FaultPhase, keeps_quorum: bool) {
        let value =
            OpValue::Fault { name: name.to_owned(), detail: "n1".to_owned(), phase, keeps_quorum };
        self.record(NEMESIS, OpKind::Info, value);
    }

    pub(crate) fn connect_devices(&mut self, names: &[&str]) {
        for name in names {
            self.names.device_by_name(name);
            self.connect(name, 1);
        }
    }

    pub(crate) fn connect(&mut self, device: &str, connection: u32) {
        self.observe(OpValue::Connect { device: self.device(device), connection });
    }

    pub(crate) fn caught_up(&mut self, device: &str, connection: u32) {
        self.observe(OpValue::CaughtUp { device: self.device(device), connection, is_final: true });
    }

    pub(crate) fn create_direct(&mut self, conv: &str, members: &[&str]) {
        self.create(conv, members, true);
    }

    pub(crate) fn create_group(&mut self, conv: &str, members: &[&str]) {
        self.create(conv, members, false);
    }

    fn create(&mut self, conv: &str, members: &[&str], direct: bool) {
        let conv = self.names.conversation(conv);
        let by = self.device(&format!("{}/1", members[0]));
        let members = members.iter().map(|name| self.user(name)).collect();
        let value =
            OpValue::Create { conv, by, members, direct, history_visible: false, error: None };
        self.request(value.clone(), OpKind::Ok, value);
    }

    pub(crate) fn change_members(&mut self, conv: &str, by: &str, add: &[&str], remove: &[&str]) {
        let users = |names: &[&str]| names.iter().map(|name| self.user(name)).collect();
        let conv = self.conv(conv);
        let by = self.device(by);
        let add = users(add);
        let remove = users(remove);
        let value = OpValue::ChangeMembers { conv, by, add, remove, at_seq: None, error: None };
        self.request(value.clone(), OpKind::Ok, value);
    }

    fn send_value(
        &mut self,
        conv: &str,
        device: &str,
        order: u64,
        hash: u64,
        seq: u64,
        error: Option<&str>,
    ) -> OpValue {
        let error = error.map(|code| self.names.code(code));
        OpValue::Send {
            conv: self.conv(conv),
            device: self.device(device),
            order,
            hash,
            seq,
            duplicate: false,
            error,
        }
    }

    pub(crate) fn invoke(&mut self, device: &str, conv: &str, order: u64) -> u32 {
        self.invoke_with_hash(device, conv, order, default_hash(device, order))
    }

    pub(crate) fn invoke_with_hash(
        &mut self,
        device: &str,
        conv: &str,
        order: u64,
        hash: u64,
    ) -> u32 {
        let process = self.new_process();
        let value = self.send_value(conv, device, order, hash, 0, None);
        self.record(process, OpKind::Invoke, value);
        process
    }

    #[expect(clippy::too_many_arguments, reason = "keeps each step of a test on one line")]
    pub(crate) fn complete(
        &mut self,
        process: u32,
        device: &str,
        conv: &str,
        order: u64,
        kind: OpKind,
        seq: u64,
        error: Option<&str>,
    ) {
        let value = self.send_value(conv, device, order, default_hash(device, order), seq, error);
        self.record(process, kind, value);
    }

    /// Invokes a send and completes it immediately with the given outcome, without storing it.
    pub(crate) fn send_with_outcome(
        &mut self,
        device: &str,
        conv: &str,
        order: u64,
        kind: OpKind,
        seq: u64,
        error: Option<&str>,
    ) {
        let process = self.invoke(device, conv, order);
        self.complete(process, device, conv, order, kind, seq, error);
    }

    pub(crate) fn send_failed(&mut self, device: &str, conv: &str, order: u64, code: &str) {
        self.send_with_outcome(device, conv, order, OpKind::Fail, 0, Some(code));
    }

    /// Invokes, stores and acknowledges a send.
    pub(crate) fn send_ok(&mut self, device: &str, conv: &str, order: u64) {
        let process = self.invoke(device, conv, order);
        let seq = self.store(conv, device, order);
        self.complete(process, device, conv, order, OpKind::Ok, seq, None);
    }

    pub(crate) fn send_unnumbered(&mut self, device: &str, conv: &str, hash: u64) {
        let process = self.invoke_with_hash(device, conv, 0, hash);
        self.complete_unnumbered(process, device, conv, hash);
    }

    /// Stores and acknowledges an unnumbered message that `process` has invoked.
    pub(crate) fn complete_unnumbered(
        &mut self,
        process: u32,
        device: &str,
        conv: &str,
        hash: u64,
    ) {
        let order =
            1 + self.log(conv).iter().filter(|entry| entry.from == self.device(device)).count()
                as u64;
        let seq = self.store_with_hash(conv, device, order, hash);
        let value = self.send_value(conv, device, 0, hash, seq, None);
        self.record(process, OpKind::Ok, value);
    }

    pub(crate) fn send_indeterminate(&mut self, device: &str, conv: &str, order: u64) {
        self.send_with_outcome(device, conv, order, OpKind::Info, 0, None);
    }

    /// Appends the message to the model log and returns its seq. Records no op.
    pub(crate) fn store(&mut self, conv: &str, device: &str, order: u64) -> u64 {
        self.store_with_hash(conv, device, order, default_hash(device, order))
    }

    pub(crate) fn store_with_hash(
        &mut self,
        conv: &str,
        device: &str,
        order: u64,
        hash: u64,
    ) -> u64 {
        let from = self.device(device);
        let log = self.logs.entry(conv.to_owned()).or_default();
        let seq = log.len() as u64 + 1;
        let chain = log.last().map_or(1, |last| last.chain.wrapping_mul(31)) ^ hash;
        log.push(MessageEntry { seq, from, order, hash, chain, time_ms: 1000 + seq });
        seq
    }

    pub(crate) fn log(&self, conv: &str) -> Vec<MessageEntry> {
        self.logs.get(conv).cloned().unwrap_or_default()
    }

    pub(crate) fn deliver(&mut self, conv: &str, device: &str, connection: u32, seq: u64) {
        let entry = self.log(conv)[seq as usize - 1];
        let MessageEntry { seq, from, order, hash, chain, .. } = entry;
        self.observe(OpValue::Deliver {
            conv: self.conv(conv),
            device: self.device(device),
            connection,
            seq,
            from,
            order,
            hash,
            chain,
        });
    }

    /// Delivers a message that the device cannot decrypt.
    pub(crate) fn deliver_unreadable(
        &mut self,
        conv: &str,
        device: &str,
        connection: u32,
        seq: u64,
    ) {
        let MessageEntry { seq, from, order, chain, .. } = self.log(conv)[seq as usize - 1];
        self.observe(OpValue::Deliver {
            conv: self.conv(conv),
            device: self.device(device),
            connection,
            seq,
            from,
            order,
            hash: 0,
            chain,
        });
    }

    /// Delivers every message except the device's own.
    pub(crate) fn deliver_all(&mut self, conv: &str, device: &str, connection: u32) {
        let own = self.device(device);
        let from_others: Vec<u64> = self
            .log(conv)
            .iter()
            .filter(|entry| entry.from != own)
            .map(|entry| entry.seq)
            .collect();
        from_others.into_iter().for_each(|seq| self.deliver(conv, device, connection, seq));
    }

    pub(crate) fn read(&mut self, conv: &str, device: &str, after: u64) {
        let entries = self.log(conv).split_off(after as usize);
        let head = self.log(conv).len() as u64;
        self.read_page(conv, device, after, entries, Some(head), ReadLevel::Linearizable);
    }

    pub(crate) fn read_page(
        &mut self,
        conv: &str,
        device: &str,
        after: u64,
        entries: Vec<MessageEntry>,
        head: Option<u64>,
        level: ReadLevel,
    ) {
        let conv = self.conv(conv);
        let device = self.device(device);
        let error = None;
        let invocation =
            OpValue::Read { conv, device, level, after, entries: Vec::new(), head: None, error };
        self.request(
            invocation,
            OpKind::Ok,
            OpValue::Read { conv, device, level, after, entries, head, error },
        );
    }

    pub(crate) fn final_reads(&mut self, conv: &str) {
        (1..=3).for_each(|replica| self.final_read(conv, replica, self.log(conv)));
    }

    pub(crate) fn final_read(&mut self, conv: &str, replica: u8, entries: Vec<MessageEntry>) {
        let chain = entries.last().map_or(0, |last| last.chain);
        self.observe(OpValue::FinalRead { conv: self.conv(conv), replica, entries, chain });
    }

    pub(crate) fn confirm(&mut self, conv: &str, device: &str, seq: u64, read: bool) {
        let value = OpValue::Confirm {
            conv: self.conv(conv),
            device: self.device(device),
            seq,
            read,
            error: None,
        };
        self.request(value.clone(), OpKind::Ok, value);
    }

    pub(crate) fn change(
        &mut self,
        conv: &str,
        device: &str,
        hash: u64,
        kind: OpKind,
        number: u64,
    ) {
        let conv = self.conv(conv);
        let device = self.device(device);
        let value = |number| OpValue::Change { conv, device, hash, number, error: None };
        self.request(value(0), kind, value(number));
    }

    pub(crate) fn status(
        &mut self,
        conv: &str,
        device: &str,
        seq: u64,
        delivered: bool,
        read: bool,
    ) {
        self.observe(OpValue::Status {
            conv: self.conv(conv),
            device: self.device(device),
            seq,
            delivered,
            read,
        });
    }

    pub(crate) fn cursor(
        &mut self,
        conv: &str,
        device: &str,
        delivered: u64,
        read: u64,
        is_final: bool,
    ) {
        self.observe(OpValue::Cursor {
            conv: self.conv(conv),
            device: self.device(device),
            delivered,
            read,
            is_final,
        });
    }

    pub(crate) fn commit(
        &mut self,
        conv: &str,
        device: &str,
        epoch: u64,
        hash: u64,
        kind: OpKind,
        at_seq: Option<u64>,
    ) {
        let conv = self.conv(conv);
        let device = self.device(device);
        let invocation =
            OpValue::KeyCommit { conv, device, epoch, hash, at_seq: None, stale: false };
        self.request(
            invocation,
            kind,
            OpValue::KeyCommit { conv, device, epoch, hash, at_seq, stale: kind == OpKind::Fail },
        );
    }

    pub(crate) fn upload(&mut self, asset: u32, hash: u64, kind: OpKind) {
        self.request(OpValue::Upload { asset, hash }, kind, OpValue::Upload { asset, hash });
    }

    pub(crate) fn fetch(
        &mut self,
        asset: u32,
        hash: u64,
        gone: bool,
        kind: OpKind,
        is_final: bool,
    ) {
        let invocation = OpValue::Fetch { asset, hash: 0, gone: false, is_final };
        self.request(invocation, kind, OpValue::Fetch { asset, hash, gone, is_final });
    }
}
