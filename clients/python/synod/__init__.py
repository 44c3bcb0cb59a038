"""The client of the Synod messenger backend, for asyncio.

The classes are those of the Rust client's `Messenger`, with the same names and documentation:
`help(synod.Messages)` lists the methods that send and change messages. The functions here add
what is usual in Python: a context manager, asynchronous iterators, and plain functions as callbacks.

    async with synod.connect(url, "data", "bot", password=password) as messenger:
        async def answer(message):
            await synod.stream(messenger, message.peer, ask_model(message.text), reply_to=message.seq)
        await synod.consume(messenger, answer)

A call that fails raises a subclass of `SynodError`. Cancelling its task cancels the call.
"""

import asyncio
import atexit
import contextlib
import inspect
import json
import logging
import os
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any

from . import _native
from ._native import *  # noqa: F403
from ._native import (
    Attachment,
    CallbackError,
    ConversationList,
    Message,
    MessageThread,
    Messenger,
    MessengerOptions,
    NewMessage,
    Peer,
    SynodError,
    Timeline,
)

_log = logging.getLogger("synod")

# A thread that calls into an interpreter which is shutting down aborts the process.
atexit.register(_native.shut_down)

#: Returns a JWT of the application's issuer, or a session that its backend has opened.
TokenFunction = Callable[[], "str | dict[str, Any] | Awaitable[str | dict[str, Any]]"]
#: The pieces of an answer. The libraries of many models also yield `None`, which is skipped.
Chunks = AsyncIterable[str | None] | Iterable[str | None]


def user(user_id: str) -> Peer:
    """Names the direct conversation with a user."""
    return Peer.USER(id=user_id)


def group(group_id: str) -> Peer:
    """Names a group or a channel."""
    return Peer.GROUP(id=group_id)


@contextlib.asynccontextmanager
async def connect(
    url: str,
    directory: str | os.PathLike[str],
    user_id: str,
    *,
    password: str | None = None,
    token: TokenFunction | None = None,
    ca_file: str | os.PathLike[str] | None = None,
    device_name: str = "Python",
) -> AsyncIterator[Messenger]:
    """Starts a client as `user_id`, and stops it at the end of the block.

    `url` is `https://HOST[:PORT]`. `directory` keeps the session, the messages and the encryption
    keys, so only the first start needs the network. Give either `password` or `token`. A `token`
    function that is not `async` runs in a thread, so it may block. Without `ca_file`, the system's
    CAs are trusted.

    What is still queued at the end is sent at the next start. To send it now, await
    `messenger.messages().wait_until_sent()` first.
    """
    if (password is None) == (token is None):
        raise TypeError("connect() needs either `password` or `token`")
    ca_pem = None
    if ca_file is not None:
        with open(ca_file, encoding="utf-8") as file:
            ca_pem = file.read()
    options = MessengerOptions(url=url, directory=os.fspath(directory), ca_pem=ca_pem)
    if token is not None:
        _receive_callbacks_here()
        messenger = await Messenger.with_token(options, user_id, _TokenProvider(token))
    else:
        messenger = await Messenger.sign_in(options, user_id, password, device_name)
    try:
        yield messenger
    finally:
        await messenger.stop()


async def consume(messenger: Messenger, handler: Callable[[Message], Awaitable[object]]) -> None:
    """Awaits `handler` for each message of another user that this user has not read.

    It starts with those that arrived while the program was not running, and returns when the client
    stops. The messages of a conversation are handled in order, and up to 16 conversations at the
    same time. A message is marked as read when the handler returns.

    If the handler raises, that is logged, and it gets the same message again after a pause. The
    exceptions are `SynodError.Refused` and `SynodError.InvalidInput`, which would only repeat.
    Answer with `reply_to=message.seq`: a message that has such an answer is not handled again,
    even after a crash.
    """
    _receive_callbacks_here()
    await messenger.consume_with(_MessageHandler(handler))


async def stream(messenger: Messenger, peer: Peer, chunks: Chunks, **fields: Any) -> Message:
    """Shows the text to the other members while `chunks` yields it, then sends it as one message.

    `fields` are those of `NewMessage`, such as `reply_to`. An encrypted conversation sees a typing
    indicator, and then the whole message. If a reader asks to stop, `chunks` is cancelled, and the
    text so far becomes the message. If `chunks` raises, the answer is withdrawn.

    An iterable that is not asynchronous is read in a thread, so it may block.
    """
    answer = await messenger.messages().stream(peer, NewMessage(**fields))

    async def write() -> None:
        async with contextlib.aclosing(_iterate(chunks)) as pieces:
            async for piece in pieces:
                answer.append(piece or "")

    writing = asyncio.ensure_future(write())
    stopping = asyncio.ensure_future(answer.wait_for_stop_request())
    try:
        done, _ = await asyncio.wait([writing, stopping], return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    except BaseException:
        await answer.withdraw()
        raise
    finally:
        writing.cancel()
        stopping.cancel()
    return await answer.finish()


async def download(
    messenger: Messenger,
    attachment: Attachment,
    path: str | os.PathLike[str],
    on_progress: Callable[[int, int], object] | None = None,
) -> None:
    """Downloads and decrypts an attachment. The file appears at `path` only when it is complete.

    `on_progress` gets the bytes done and their total, on the event loop.
    """
    listener = on_progress and _ProgressListener(on_progress)
    await messenger.files().download_with(attachment, os.fspath(path), listener)


@dataclass(frozen=True)
class Snapshot:
    """What a timeline, a thread or a conversation list shows at one moment."""

    #: Its `TimelineItem`s or `Conversation`s.
    items: list[Any]
    #: Its `TimelineStatus`, `ThreadStatus` or `ListStatus`.
    status: Any
    #: Whether items are being fetched from the cluster.
    is_loading: bool
    #: Why the last fetch failed, if it did. The client tries again by itself.
    error: str | None


async def snapshots(view: Timeline | MessageThread | ConversationList) -> AsyncIterator[Snapshot]:
    """Yields what `view` shows now, and again after each change. A slow reader skips states."""
    items: list[Any] = []
    async for update in iterate(view.subscribe()):
        items = items.copy()
        for diff in update.diffs:
            if diff.is_reset():
                items = diff.items
            elif diff.is_insert():
                items.insert(diff.index, diff.item)
            elif diff.is_update():
                items[diff.index] = diff.item
            else:
                del items[diff.index]
        yield Snapshot(items, update.status, update.is_loading, update.error)


async def iterate(subscription: Any) -> AsyncIterator[Any]:
    """Yields the items of `messenger.events()` or of a `watch_…` method, until the client stops."""
    while (item := await subscription.next()) is not None:
        yield item


async def _iterate(chunks: Chunks) -> AsyncIterator[str | None]:
    if isinstance(chunks, AsyncIterable):
        async for chunk in chunks:
            yield chunk
        return
    iterator, end = iter(chunks), object()
    while (chunk := await asyncio.to_thread(next, iterator, end)) is not end:
        yield chunk


def _receive_callbacks_here() -> None:
    """The library calls back from threads of its own, which have no event loop."""
    _native.uniffi_set_default_event_loop(asyncio.get_running_loop())


# A callback gets `CancelledError` when it awaits something that was cancelled. The library must hear
# of that too, or it would wait for the callback for ever.
_FAILURES = (Exception, asyncio.CancelledError)


class _TokenProvider(_native.TokenProvider):
    def __init__(self, function: TokenFunction):
        self._function = function

    async def token(self) -> str:
        try:
            token = await asyncio.to_thread(self._function)
            if inspect.isawaitable(token):
                token = await token
            if isinstance(token, bytes):
                return token.decode()
            return token if isinstance(token, str) else json.dumps(token)
        except _FAILURES as error:
            raise CallbackError.Failed(repr(error)) from error


class _MessageHandler(_native.MessageHandler):
    def __init__(self, handler: Callable[[Message], Awaitable[object]]):
        self._handler = handler

    async def handle(self, message: Message) -> None:
        try:
            await self._handler(message)
        except (SynodError.Refused, SynodError.InvalidInput) as error:
            _log.warning("skipping message %s from %s: %r", message.seq, message.sender, error)
            raise CallbackError.Refused(getattr(error, "code", "invalid_request"), error.detail)
        except _FAILURES as error:
            if not asyncio.current_task().cancelling():
                _log.exception("will handle message %s from %s again", message.seq, message.sender)
            raise CallbackError.Failed(repr(error)) from error


class _ProgressListener(_native.ProgressListener):
    def __init__(self, on_progress: Callable[[int, int], object]):
        self._on_progress = on_progress
        self._loop = asyncio.get_running_loop()

    def on_progress(self, done: int, total: int) -> None:
        self._loop.call_soon_threadsafe(self._on_progress, done, total)
