// The Kotlin side of `clients/ffi/tests/scenario.test.mjs`, which describes the steps.
import dev.synod.*
import java.io.File
import kotlinx.coroutines.*
import kotlinx.coroutines.flow.*

val friend = Peer.User("web")

suspend fun Timeline.waitFor(text: String): Message =
    snapshots()
        .mapNotNull { snapshot ->
            snapshot.items.mapNotNull { (it.content as? ItemContent.Stored)?.message }.find { it.text == text }
        }
        .first()

fun withFile(text: String) =
    NewMessage(text = text, files = listOf(NewFile(path = "sent.bin", mediaType = "application/octet-stream")))

suspend fun firstRun(messenger: Messenger, options: MessengerOptions) = coroutineScope {
    val refusal = runCatching { Messenger.signIn(options.copy(directory = "other"), messenger.userId(), "wrong", "") }
    check((refusal.exceptionOrNull() as SynodException.Refused).code == "wrong_credentials")
    check("BEGIN CERTIFICATE" in systemCaPem())
    messenger.encryption().approval()
    println("ready")

    messenger.conversations().list(ConversationFilter(), 20u).snapshots().first { snapshot ->
        snapshot.items.map { it.peer to it.unread } == listOf(friend to 1uL)
    }
    val timeline = messenger.timeline(friend, 50u)
    timeline.waitFor("hello")
    messenger.encryption().enable(friend)
    messenger.messages().send(friend, withFile("my file"))

    val received = timeline.waitFor("your file")
    check(received.encryption == MessageEncryption.DECRYPTED)
    val progress = mutableListOf<Pair<Long, Long>>()
    messenger.files().download(received.attachments[0], File("received.bin")) { done, total -> progress += done to total }
    check(progress.size == 3 && progress.last().first == progress.last().second)
    messenger.conversations().markRead(friend, received.seq)
    println("downloaded")

    val answered = CompletableDeferred<Unit>()
    val consuming = launch {
        messenger.consume { message ->
            messenger.messages().stream(message.peer, flowOf("still ", "here"), NewMessage(replyTo = message.seq))
            answered.complete(Unit)
        }
    }
    answered.await()
    consuming.cancelAndJoin()
}

suspend fun offlineRun(messenger: Messenger) {
    messenger.timeline(friend, 50u).waitFor("after the kill")
    withTimeoutOrNull(1_000) { messenger.messages().send(friend, withFile("written offline")) } ?: println("queued")
    awaitCancellation()
}

fun main(arguments: Array<String>) = runBlocking {
    val (phase, url, user) = arguments
    val options = messengerOptions(url, File("data"), caPem = File("ca.pem").readText())
    val messenger = Messenger.withToken(options, user) { File("session.json").readText() }
    when (phase) {
        "first" -> firstRun(messenger, options)
        "offline" -> offlineRun(messenger)
        else -> messenger.messages().waitUntilSent()
    }
    messenger.stop()
}
