//! How a simulated device handles the frames that it receives.

use checkers::{ConversationRef, MessageEntry, OpKind, OpValue};
use proto::frame::ServerFrame;
use proto::frames;

use super::{ConfirmRequest, Device, DeviceContext, ReadRequest};
use crate::run_log::parse_conversation_id;

impl Device {
    pub(super) fn handle_frame(&mut self, frame: ServerFrame, ctx: &mut DeviceContext<'_>) {
        let now = ctx.now;
        let Some(conn) = self.conn else { return };
        let conn_number = self.conn_number(conn.id);
        match frame {
            ServerFrame::Welcome(_) => {
                if let Some(conn) = &mut self.conn {
                    conn.welcomed = true;
                }
                self.last_progress = now;
                ctx.run_log.observe(
                    now,
                    conn.node,
                    OpValue::Connect { device: self.device_ref, connection: conn_number },
                );
            }
            ServerFrame::Sent(sent) => self.on_sent(sent, ctx),
            ServerFrame::Deliver(deliver) => {
                self.last_progress = now;
                for message in &deliver.messages {
                    self.on_message(message, conn_number, ctx);
                }
            }
            ServerFrame::Status(status) => self.on_status(&status, ctx),
            ServerFrame::Confirmed(confirmed) => self.on_confirmed(confirmed, ctx),
            ServerFrame::HistoryPage(page) => self.on_history_page(page, ctx),
            ServerFrame::CaughtUp(_) => {
                self.caught_up = true;
                self.last_progress = now;
                ctx.run_log.observe(
                    now,
                    conn.node,
                    OpValue::CaughtUp {
                        device: self.device_ref,
                        connection: conn_number,
                        is_final: false,
                    },
                );
            }
            // These frames need no handling. After a `Problem` or a `GoAway`, the connection is
            // about to close, and the device chooses its next node at random anyway.
            ServerFrame::Problem(_) | ServerFrame::Pong(_) | ServerFrame::GoAway(_) => {}
            ServerFrame::Changed(changed) => self.on_changed(changed, ctx),
            ServerFrame::Changes(changes) => self.on_changes(&changes, ctx),
            // Simulated devices do not use change confirmation responses, conversation lists,
            // presence, node lists or typing indicators. Resume tokens are handled by the caller of
            // this function.
            ServerFrame::ChangesConfirmed(_)
            | ServerFrame::ChannelHeads(_)
            | ServerFrame::Heads(_)
            | ServerFrame::Left(_)
            | ServerFrame::ListChanged(_)
            | ServerFrame::EntryChanged(_)
            | ServerFrame::NewGroup(_)
            | ServerFrame::Presence(_)
            | ServerFrame::Resume(_)
            | ServerFrame::Nodes(_)
            | ServerFrame::Partial(_)
            | ServerFrame::Typing(_) => {}
        }
    }

    fn on_message(
        &mut self,
        message: &frames::Message,
        conn_number: u32,
        ctx: &mut DeviceContext<'_>,
    ) {
        let Some(id) = parse_conversation_id(&message.conversation) else {
            ctx.run_log
                .record_violation(ctx.now, "a delivered message has no valid conversation id");
            return;
        };
        let MessageEntry { seq, from, order, hash, chain, .. } =
            ctx.run_log.entry_from_frame(message);
        let conv = ctx.run_log.conversation_ref(id);
        let node = self.node();
        ctx.run_log.observe(
            ctx.now,
            node,
            OpValue::Deliver {
                conv,
                device: self.device_ref,
                connection: conn_number,
                seq,
                from,
                order,
                hash,
                chain,
            },
        );
        if let Some(sealed) = message.body.as_ref().and_then(|body| body.sealed.as_ref()) {
            ctx.run_log.observe(
                ctx.now,
                node,
                OpValue::MessageEpoch { conv, seq, epoch: sealed.epoch },
            );
            self.on_encrypted_message(id, sealed);
        }
        let progress = self.progress.entry(id).or_default();
        progress.received = progress.received.max(seq);
        self.record_shown(conv, seq);
    }

    fn record_shown(&mut self, conv: ConversationRef, seq: u64) {
        let shown = self.shown_seqs.entry(conv).or_default();
        *shown = seq.max(*shown);
    }

    fn on_status(&mut self, status: &frames::Status, ctx: &mut DeviceContext<'_>) {
        let Some(id) = parse_conversation_id(&status.conversation) else { return };
        if self.is_second_connection() {
            // Record only the statuses that arrive on the device's first connection. The second
            // connection usually goes to another node, and statuses from two nodes may arrive out
            // of order.
            return;
        }
        let conv = ctx.run_log.conversation_ref(id);
        let device_ref = self.device_ref;
        let node = self.node();
        // A lagging node may report a lower status than another node did before. That status is
        // stale but not false, so the device keeps the higher one and only counts the regression.
        let highest = self.highest_status.entry(id).or_default();
        ctx.run_log.status_regressions +=
            u64::from(status.delivered < highest.0 || status.read < highest.1);
        *highest = (highest.0.max(status.delivered), highest.1.max(status.read));
        for (seq, read) in [(highest.1, true), (highest.0, false)] {
            // Read implies delivered. If both statuses are at the same seq, record it only once, as
            // read.
            if seq > 0 && (read || seq > highest.1) {
                ctx.run_log.observe(
                    ctx.now,
                    node,
                    OpValue::Status { conv, device: device_ref, seq, delivered: true, read },
                );
            }
        }
    }

    fn on_confirmed(&mut self, confirmed: frames::Confirmed, ctx: &mut DeviceContext<'_>) {
        if self.pending_confirm.as_ref().is_none_or(|pending| pending.tag != confirmed.tag) {
            return;
        }
        let Some(pending) = self.pending_confirm.take() else { return };
        let now = ctx.now;
        let request = pending.request;
        if let Some(problem) = confirmed.problem {
            let definite = !problem.unknown;
            let kind = if definite { OpKind::Fail } else { OpKind::Info };
            let op = self.confirm_op(&request, Some(ctx.run_log.recorder().code(&problem.code)));
            ctx.run_log.complete(now, pending.handle, kind, op);
            if definite && !problem.retryable {
                // The refusal is permanent, for example because the user was removed from the
                // group. Treat everything received so far as confirmed, so that the device stops
                // trying to confirm it.
                let progress = self.progress.entry(request.id).or_default();
                progress.confirmed_delivered = progress.received;
                progress.confirmed_read = progress.received;
            }
            return;
        }
        ctx.run_log.complete(now, pending.handle, OpKind::Ok, self.confirm_op(&request, None));
        let node = self.node();
        let delivered = confirmed.delivered;
        let read = confirmed.read;
        let op = OpValue::Cursor {
            conv: request.conv,
            device: self.device_ref,
            delivered,
            read,
            is_final: false,
        };
        ctx.run_log.observe_as(now, self.observer_id(), node, op);
        let progress = self.progress.entry(request.id).or_default();
        progress.confirmed_delivered = progress.confirmed_delivered.max(request.seq);
        if request.read {
            progress.confirmed_read = progress.confirmed_read.max(request.seq);
        }
        self.last_progress = now;
    }

    fn on_history_page(&mut self, page: frames::HistoryPage, ctx: &mut DeviceContext<'_>) {
        if self.pending_read.as_ref().is_none_or(|pending| pending.tag != page.tag) {
            return;
        }
        let Some(pending) = self.pending_read.take() else { return };
        if let Some(problem) = page.problem {
            // An `internal` error is always a violation. Even a node whose own rows are damaged
            // must either ask another replica or tell the client to retry.
            if problem.code == "internal" {
                let violation = format!("reads: internal: node {} failed a read", self.node() + 1);
                ctx.run_log.record_violation(ctx.now, violation);
            }
            let error = Some(ctx.run_log.recorder().code(&problem.code));
            let op = self.read_op(&pending.request, Vec::new(), None, error);
            // A node may refuse a local read based on stale state. Such a refusal proves nothing,
            // so it is recorded as an unknown outcome instead of a failure.
            let local = pending.request.level == checkers::ReadLevel::Local;
            let kind = if local { OpKind::Info } else { OpKind::Fail };
            ctx.run_log.complete(ctx.now, pending.handle, kind, op);
            return;
        }
        let ReadRequest { conv, level, requested_at, shown_before, .. } = pending.request;
        // The conversation's last seq in the response must not be lower than a seq that the device
        // has already seen on this connection. This holds at every consistency level, even when the
        // node switches to another replica.
        if page.last_seq < shown_before {
            let violation = format!(
                "reads: went-back: node {} read up to seq {} after it had shown {shown_before}",
                self.node() + 1,
                page.last_seq
            );
            ctx.run_log.record_violation(ctx.now, violation);
        }
        self.record_shown(conv, page.last_seq);
        if level == checkers::ReadLevel::Linearizable {
            ctx.run_log.check_linearizable_read(ctx.now, requested_at, conv, &page.messages);
        }
        let entries =
            page.messages.iter().map(|message| ctx.run_log.entry_from_frame(message)).collect();
        let op = self.read_op(&pending.request, entries, Some(page.last_seq), None);
        ctx.run_log.complete(ctx.now, pending.handle, OpKind::Ok, op);
    }

    pub(super) fn read_op(
        &self,
        request: &ReadRequest,
        entries: Vec<MessageEntry>,
        head: Option<u64>,
        error: Option<checkers::ErrorCodeRef>,
    ) -> OpValue {
        OpValue::Read {
            conv: request.conv,
            device: self.device_ref,
            level: request.level,
            after: request.after,
            entries,
            head,
            error,
        }
    }

    pub(super) fn confirm_op(
        &self,
        request: &ConfirmRequest,
        error: Option<checkers::ErrorCodeRef>,
    ) -> OpValue {
        OpValue::Confirm {
            conv: request.conv,
            device: self.device_ref,
            seq: request.seq,
            read: request.read,
            error,
        }
    }
}
