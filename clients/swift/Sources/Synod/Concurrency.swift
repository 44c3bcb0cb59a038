// Makes the generated bindings feel like Swift: subscriptions become asynchronous sequences, callbacks
// become closures, and cancelling a task reaches the library. The generated methods are `async`
// already, and throw `SynodError`.
import Foundation

/// Runs a long call so that cancelling the task cancels it. It then throws `CancellationError`.
///
///     try await withCancellation { try await messages.send(peer: bob, message: hello, cancellation: $0) }
public func withCancellation<T: Sendable>(
    _ call: @Sendable (Cancellation) async throws -> T
) async throws -> T {
    let cancellation = Cancellation()
    do {
        return try await withTaskCancellationHandler {
            try await call(cancellation)
        } onCancel: {
            cancellation.cancel()
        }
    } catch SynodError.Cancelled {
        throw CancellationError()
    }
}

/// The values of something that changes. Each loop over it subscribes anew, and ends when its task is
/// cancelled or the client stops. A slow loop skips values.
public struct Updates<Element>: AsyncSequence, Sendable {
    fileprivate let subscribe: @Sendable () -> AsyncIterator

    public struct AsyncIterator: AsyncIteratorProtocol {
        fileprivate let pull: () async -> Element?
        fileprivate let cancel: @Sendable () -> Void

        public mutating func next() async -> Element? {
            await withTaskCancellationHandler(operation: pull, onCancel: cancel)
        }
    }

    public func makeAsyncIterator() -> AsyncIterator { subscribe() }
}

/// What a timeline, a thread or a conversation list shows at one moment.
public struct Snapshot<Item: Sendable, Status: Sendable>: Sendable {
    public let items: [Item]
    /// What else there is to show, such as whether there are older items.
    public let status: Status
    /// Whether items are being fetched from the cluster.
    public let isLoading: Bool
    /// Why the last fetch failed, if it did. The client tries again by itself.
    public let error: String?
}

extension Timeline {
    /// What the timeline shows now, and again after each change.
    public var snapshots: Updates<Snapshot<TimelineItem, TimelineStatus>> {
        Updates {
            let subscription = self.subscribe()
            var items: [TimelineItem] = []
            return .init(pull: {
                guard let update = await subscription.next() else { return nil }
                update.diffs.forEach { $0.apply(to: &items) }
                return Snapshot(items: items, status: update.status, isLoading: update.isLoading, error: update.error)
            }, cancel: { subscription.cancel() })
        }
    }
}

extension MessageThread {
    /// What the thread shows now, and again after each change.
    public var snapshots: Updates<Snapshot<TimelineItem, ThreadStatus>> {
        Updates {
            let subscription = self.subscribe()
            var items: [TimelineItem] = []
            return .init(pull: {
                guard let update = await subscription.next() else { return nil }
                update.diffs.forEach { $0.apply(to: &items) }
                return Snapshot(items: items, status: update.status, isLoading: update.isLoading, error: update.error)
            }, cancel: { subscription.cancel() })
        }
    }
}

extension ConversationList {
    /// The rows of the list now, and again after each change.
    public var snapshots: Updates<Snapshot<Conversation, ListStatus>> {
        Updates {
            let subscription = self.subscribe()
            var rows: [Conversation] = []
            return .init(pull: {
                guard let update = await subscription.next() else { return nil }
                update.diffs.forEach { $0.apply(to: &rows) }
                return Snapshot(items: rows, status: update.status, isLoading: update.isLoading, error: update.error)
            }, cancel: { subscription.cancel() })
        }
    }
}

extension Messenger {
    /// Starts as `userId`. `token` returns a JWT of the application's issuer, or the JSON of a session
    /// that its backend has opened. Only the first start with a directory needs the network.
    public static func withToken(
        options: MessengerOptions, userId: String, token: @escaping @Sendable () async throws -> String
    ) async throws -> Messenger {
        try await withToken(options: options, userId: userId, token: TokenFunction(token))
    }

    /// The state of the connection now, and each change.
    public var connectionStates: Updates<ConnectionState> {
        Updates {
            let watcher = self.watchConnection()
            return .init(pull: watcher.next, cancel: { watcher.cancel() })
        }
    }

    /// The events that happen during the loop.
    public var eventSequence: Updates<Event> {
        Updates {
            let events = self.events()
            return .init(pull: events.next, cancel: { events.cancel() })
        }
    }

    /// Calls `handler` for each message of another user that this user has not read, and marks it as
    /// read afterwards. It returns when the client stops. If the handler throws, it gets the same
    /// message again after a pause, unless a call of the client was refused. Answer with `replyTo`, so
    /// that a message is never answered twice.
    public func consume(_ handler: @escaping @Sendable (Message) async throws -> Void) async throws {
        try await withCancellation { try await self.consumeWith(handler: Handler(handler), cancellation: $0) }
    }
}

extension Conversations {
    /// The unread total now, and each change.
    public var unreadTotals: Updates<UnreadTotal> {
        Updates {
            let watcher = self.watchUnreadTotal()
            return .init(pull: watcher.next, cancel: { watcher.cancel() })
        }
    }
}

extension Users {
    /// The presence of those of these users whose presence is known, and each change. Loop over it once.
    public func presence(of userIds: [String]) throws -> Updates<[Presence]> {
        let watcher = try watchPresence(userIds: userIds)
        return Updates { .init(pull: watcher.next, cancel: { watcher.cancel() }) }
    }
}

extension Files {
    /// Downloads and decrypts an attachment. The file appears only when it is complete. `onProgress`
    /// gets the bytes done and their total, on one of the library's threads.
    public func download(
        _ attachment: Attachment, to file: URL, onProgress: @escaping @Sendable (UInt64, UInt64) -> Void = { _, _ in }
    ) async throws {
        try await withCancellation {
            try await self.downloadWith(attachment: attachment, path: file.path, listener: Listener(onProgress), cancellation: $0)
        }
    }
}

extension Messages {
    /// Sends a message, and waits until the cluster has stored it. Cancelling the task ends the wait,
    /// but the message stays queued.
    @discardableResult
    public func send(_ message: NewMessage, to peer: Peer) async throws -> Message {
        try await withCancellation { try await self.send(peer: peer, message: message, cancellation: $0) }
    }

    /// Shows the text to the other members while `chunks` yields it, and then sends it as one message,
    /// with the other fields of `message`. If a reader asks to stop, the text so far becomes the
    /// message. If `chunks` throws, the answer is withdrawn.
    @discardableResult
    public func stream<Chunks: AsyncSequence & Sendable>(
        _ chunks: Chunks, to peer: Peer, message: NewMessage = NewMessage()
    ) async throws -> Message where Chunks.Element == String {
        let answer = try await stream(peer: peer, message: message)
        do {
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask { for try await chunk in chunks { try answer.append(text: chunk) } }
                group.addTask { try await withCancellation { try await answer.waitForStopRequest(cancellation: $0) } }
                try await group.next()
                group.cancelAll()
            }
            try Task.checkCancellation()
        } catch {
            await answer.withdraw()
            throw error
        }
        return try await withCancellation { try await answer.finish(cancellation: $0) }
    }
}

/// Wraps a token function, for `readNotification`.
public final class TokenFunction: TokenProvider {
    private let fetch: @Sendable () async throws -> String

    public init(_ fetch: @escaping @Sendable () async throws -> String) { self.fetch = fetch }

    public func token() async throws -> String {
        do { return try await fetch() } catch { throw CallbackError.Failed(detail: "\(error)") }
    }
}

private final class Handler: MessageHandler {
    private let handler: @Sendable (Message) async throws -> Void

    init(_ handler: @escaping @Sendable (Message) async throws -> Void) { self.handler = handler }

    func handle(message: Message) async throws {
        do {
            try await handler(message)
        } catch SynodError.Refused(let code, let detail) {
            throw CallbackError.Refused(code: code, detail: detail)
        } catch SynodError.InvalidInput(let field, let detail) {
            throw CallbackError.Refused(code: "invalid_request", detail: "\(field) \(detail)")
        } catch {
            throw CallbackError.Failed(detail: "\(error)")
        }
    }
}

private final class Listener: ProgressListener {
    private let report: @Sendable (UInt64, UInt64) -> Void

    init(_ report: @escaping @Sendable (UInt64, UInt64) -> Void) { self.report = report }

    func onProgress(done: UInt64, total: UInt64) { report(done, total) }
}

extension TimelineDiff {
    /// Applies the step to the list that the earlier steps have made.
    public func apply(to list: inout [TimelineItem]) {
        switch self {
        case .reset(let items): list = items
        case .insert(let index, let item): list.insert(item, at: Int(index))
        case .update(let index, let item): list[Int(index)] = item
        case .remove(let index): list.remove(at: Int(index))
        }
    }
}

extension ListDiff {
    /// Applies the step to the list that the earlier steps have made.
    public func apply(to list: inout [Conversation]) {
        switch self {
        case .reset(let items): list = items
        case .insert(let index, let item): list.insert(item, at: Int(index))
        case .update(let index, let item): list[Int(index)] = item
        case .remove(let index): list.remove(at: Int(index))
        }
    }
}
