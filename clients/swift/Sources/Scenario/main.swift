// The Swift side of `clients/ffi/tests/scenario.test.mjs`, which describes the steps.
import Foundation
import Synod

let friend = Peer.user(id: "web")

func report(_ line: String) {
    FileHandle.standardOutput.write(Data("\(line)\n".utf8))
}

func waitFor(_ text: String, in timeline: Timeline) async -> Message {
    for await snapshot in timeline.snapshots {
        for item in snapshot.items {
            if case .stored(let message) = item.content, message.text == text { return message }
        }
    }
    fatalError("the client has stopped")
}

func withFile(_ text: String) -> NewMessage {
    NewMessage(text: text, files: [NewFile(path: "sent.bin", mediaType: "application/octet-stream")])
}

func firstRun(_ messenger: Messenger, other: MessengerOptions) async throws {
    do {
        _ = try await Messenger.signIn(options: other, userId: messenger.userId(), password: "wrong", deviceName: "")
        fatalError("the password is wrong")
    } catch SynodError.Refused(code: "wrong_credentials", _) {}
    _ = try await messenger.encryption().approval()
    report("ready")

    let list = try messenger.conversations().list(filter: ConversationFilter(), pageSize: 20)
    _ = await list.snapshots.first { $0.items.map(\.peer) == [friend] && $0.items[0].unread == 1 }
    let timeline = try messenger.timeline(peer: friend, pageSize: 50)
    _ = await waitFor("hello", in: timeline)
    try await messenger.encryption().enable(peer: friend)
    try await messenger.messages().send(withFile("my file"), to: friend)

    let received = await waitFor("your file", in: timeline)
    precondition(received.encryption == .decrypted)
    let (progress, reports) = AsyncStream.makeStream(of: Bool.self)
    try await messenger.files().download(received.attachments[0], to: URL(fileURLWithPath: "received.bin")) {
        reports.yield($0 == $1)
    }
    reports.finish()
    let isComplete = await progress.reduce(into: []) { $0.append($1) }
    precondition(isComplete == [false, false, true])
    try await messenger.conversations().markRead(peer: friend, seq: received.seq)
    report("downloaded")

    let (answers, answered) = AsyncStream.makeStream(of: Void.self)
    let consuming = Task {
        try await messenger.consume { message in
            let words = AsyncStream<String> { words in
                words.yield("still ")
                words.yield("here")
                words.finish()
            }
            try await messenger.messages().stream(words, to: message.peer, message: NewMessage(replyTo: message.seq))
            answered.finish()
        }
    }
    for await _ in answers {}
    consuming.cancel()
    guard case .failure(is CancellationError) = await consuming.result else { fatalError("not cancelled") }
}

func offlineRun(_ messenger: Messenger) async throws {
    _ = await waitFor("after the kill", in: try messenger.timeline(peer: friend, pageSize: 50))
    let sending = Task { try await messenger.messages().send(withFile("written offline"), to: friend) }
    try await Task.sleep(for: .seconds(1))
    sending.cancel()
    if case .failure(is CancellationError) = await sending.result { report("queued") }
    for await _ in messenger.eventSequence {}
}

let (phase, url, user) = (CommandLine.arguments[1], CommandLine.arguments[2], CommandLine.arguments[3])
let caPem = try String(contentsOfFile: "ca.pem", encoding: .utf8)
let options = MessengerOptions(url: url, directory: "data", caPem: caPem)
let messenger = try await Messenger.withToken(options: options, userId: user) {
    try String(contentsOfFile: "session.json", encoding: .utf8)
}
switch phase {
case "first": try await firstRun(messenger, other: MessengerOptions(url: url, directory: "other", caPem: caPem))
case "offline": try await offlineRun(messenger)
default: try await messenger.messages().waitUntilSent()
}
await messenger.stop()
