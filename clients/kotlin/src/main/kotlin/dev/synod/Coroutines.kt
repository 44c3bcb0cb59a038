// Makes the generated bindings feel like Kotlin: subscriptions become flows, and callbacks become
// lambdas. The generated methods are `suspend` functions already. They throw `SynodException`, and
// cancelling their coroutine cancels them.
package dev.synod

import java.io.File
import java.security.KeyStore
import java.util.Base64
import javax.net.ssl.TrustManagerFactory
import javax.net.ssl.X509TrustManager
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.async
import kotlinx.coroutines.cancelChildren
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.flow
import kotlinx.coroutines.selects.select
import kotlinx.coroutines.withContext

/**
 * Returns the options for a cluster at [url], with this device's data in [directory].
 *
 * By default it trusts the CAs that Java trusts. On Android, native code cannot read those itself.
 */
fun messengerOptions(
    url: String,
    directory: File,
    caPem: String = systemCaPem(),
    skipsBacklog: Boolean = false,
): MessengerOptions = MessengerOptions(url, directory.path, caPem, skipsBacklog)

/** Returns the certificates of the CAs that Java trusts, in PEM. */
fun systemCaPem(): String {
    val factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm())
    factory.init(null as KeyStore?)
    val issuers = factory.trustManagers.filterIsInstance<X509TrustManager>().flatMap { it.acceptedIssuers.asList() }
    return issuers.joinToString("") {
        val base64 = Base64.getMimeEncoder().encodeToString(it.encoded)
        "-----BEGIN CERTIFICATE-----\n$base64\n-----END CERTIFICATE-----\n"
    }
}

/**
 * Starts as [userId]. [token] returns a JWT of the application's issuer, or the JSON of a session
 * that its backend has opened. Only the first start with a directory needs the network.
 */
suspend fun Messenger.Companion.withToken(
    options: MessengerOptions,
    userId: String,
    token: suspend () -> String,
): Messenger = withToken(options, userId, tokenProvider(token))

/** Wraps a token function, for [readNotification]. */
fun tokenProvider(fetch: suspend () -> String): TokenProvider =
    object : TokenProvider {
        override suspend fun token(): String = callback(fetch)
    }

/** What a timeline, a thread or a conversation list shows at one moment. */
data class Snapshot<Item, Status>(
    val items: List<Item>,
    /** What else there is to show, such as whether there are older items. */
    val status: Status,
    /** Whether items are being fetched from the cluster. */
    val isLoading: Boolean,
    /** Why the last fetch failed, if it did. The client tries again by itself. */
    val error: String?,
)

/** Emits what the timeline shows now, and again after each change. A slow collector skips states. */
fun Timeline.snapshots(): Flow<Snapshot<TimelineItem, TimelineStatus>> = flow {
    val items = ArrayList<TimelineItem>()
    pull(::subscribe) { it.next() }.collect { update ->
        update.diffs.forEach { items.apply(it) }
        emit(Snapshot(items.toList(), update.status, update.isLoading, update.error))
    }
}

/** Emits what the thread shows now, and again after each change. */
fun MessageThread.snapshots(): Flow<Snapshot<TimelineItem, ThreadStatus>> = flow {
    val items = ArrayList<TimelineItem>()
    pull(::subscribe) { it.next() }.collect { update ->
        update.diffs.forEach { items.apply(it) }
        emit(Snapshot(items.toList(), update.status, update.isLoading, update.error))
    }
}

/** Emits the rows of the list now, and again after each change. */
fun ConversationList.snapshots(): Flow<Snapshot<Conversation, ListStatus>> = flow {
    var rows = ArrayList<Conversation>()
    pull(::subscribe) { it.next() }.collect { update ->
        for (diff in update.diffs) {
            when (diff) {
                is ListDiff.Reset -> rows = ArrayList(diff.items)
                is ListDiff.Insert -> rows.add(diff.index.toInt(), diff.item)
                is ListDiff.Update -> rows[diff.index.toInt()] = diff.item
                is ListDiff.Remove -> rows.removeAt(diff.index.toInt())
            }
        }
        emit(Snapshot(rows.toList(), update.status, update.isLoading, update.error))
    }
}

/** Emits the state of the connection now, and each change. */
fun Messenger.connectionStates(): Flow<ConnectionState> = pull(::watchConnection) { it.next() }

/** Emits the events that happen while it is collected. */
fun Messenger.eventFlow(): Flow<Event> = pull(::events) { it.next() }

/** Emits the unread total now, and each change. */
fun Conversations.unreadTotals(): Flow<UnreadTotal> = pull(::watchUnreadTotal) { it.next() }

/** Emits the presence of those of these users whose presence is known, and each change. */
fun Users.presence(userIds: List<String>): Flow<List<Presence>> = pull({ watchPresence(userIds) }) { it.next() }

/**
 * Downloads and decrypts an attachment. [target] appears only when it is complete. [onProgress] gets
 * the bytes done and their total, on one of the library's threads.
 */
suspend fun Files.download(attachment: Attachment, target: File, onProgress: (Long, Long) -> Unit = { _, _ -> }) {
    val listener =
        object : ProgressListener {
            override fun onProgress(done: ULong, total: ULong) = onProgress.invoke(done.toLong(), total.toLong())
        }
    downloadWith(attachment, target.path, listener)
}

/**
 * Calls [handler] for each message of another user that this user has not read, and marks it as read
 * afterwards. It returns when the client stops. If the handler throws, it gets the same message again
 * after a pause, unless a call of the client was refused. Answer with `replyTo`, so that a message is
 * never answered twice.
 */
suspend fun Messenger.consume(handler: suspend (Message) -> Unit) =
    consumeWith(
        object : MessageHandler {
            override suspend fun handle(message: Message) = callback { handler(message) }
        },
    )

/**
 * Shows the text to the other members while [chunks] emits it, and then sends it as one message, with
 * the other fields of [message]. If a reader asks to stop, the text so far becomes the message. If
 * [chunks] throws, the answer is withdrawn.
 */
suspend fun Messages.stream(peer: Peer, chunks: Flow<String>, message: NewMessage = NewMessage()): Message =
    stream(peer, message).use { answer ->
        try {
            coroutineScope {
                select {
                    async { chunks.collect { answer.append(it) } }.onAwait {}
                    async { answer.waitForStopRequest() }.onAwait {}
                }
                coroutineContext.cancelChildren()
            }
        } catch (error: Throwable) {
            withContext(NonCancellable) { answer.withdraw() }
            throw error
        }
        answer.finish()
    }

/** Subscribes for each collector, and releases the subscription when the collector is done. */
private fun <S : AutoCloseable, T : Any> pull(subscribe: () -> S, next: suspend (S) -> T?): Flow<T> = flow {
    subscribe().use { subscription ->
        while (true) emit(next(subscription) ?: break)
    }
}

private fun ArrayList<TimelineItem>.apply(diff: TimelineDiff) {
    when (diff) {
        is TimelineDiff.Reset -> {
            clear()
            addAll(diff.items)
        }
        is TimelineDiff.Insert -> add(diff.index.toInt(), diff.item)
        is TimelineDiff.Update -> set(diff.index.toInt(), diff.item)
        is TimelineDiff.Remove -> removeAt(diff.index.toInt())
    }
}

/** Runs the application's code, and turns its failure into one that the library understands. */
private suspend fun <T> callback(block: suspend () -> T): T =
    try {
        block()
    } catch (error: SynodException.Refused) {
        throw CallbackException.Refused(error.code, error.detail)
    } catch (error: SynodException.InvalidInput) {
        throw CallbackException.Refused("invalid_request", "${error.field} ${error.detail}")
    } catch (error: Throwable) {
        // A timeout inside the block is a failure like any other.
        if (error is CancellationException) currentCoroutineContext().ensureActive()
        throw CallbackException.Failed(error.toString())
    }
