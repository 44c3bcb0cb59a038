"""The Python side of `clients/ffi/tests/scenario.test.mjs`, which describes the steps."""

import asyncio
import sys
from pathlib import Path

import synod

PHASE, URL, USER = sys.argv[1:4]
FRIEND = synod.user("web")


async def wait_for(timeline, text):
    async for snapshot in synod.snapshots(timeline):
        for item in snapshot.items:
            if item.content.is_stored() and item.content.message.text == text:
                return item.content.message


def with_file(text):
    file = synod.NewFile(path="sent.bin", media_type="application/octet-stream")
    return synod.NewMessage(text=text, files=[file])


async def first_run(messenger):
    try:
        async with synod.connect(URL, "other", USER, password="wrong", ca_file="ca.pem"):
            raise AssertionError("the password is wrong")
    except synod.SynodError.Refused as error:
        assert error.code == "wrong_credentials", error
    await messenger.encryption().approval()
    print("ready", flush=True)

    conversations = messenger.conversations().list(synod.ConversationFilter(), 20)
    async for snapshot in synod.snapshots(conversations):
        if [(row.peer, row.unread) for row in snapshot.items] == [(FRIEND, 1)]:
            break
    timeline = messenger.timeline(FRIEND, 50)
    await wait_for(timeline, "hello")
    await messenger.encryption().enable(FRIEND)
    await messenger.messages().send(FRIEND, with_file("my file"))

    received = await wait_for(timeline, "your file")
    assert received.encryption == synod.MessageEncryption.DECRYPTED
    progress = []
    await synod.download(
        messenger, received.attachments[0], "received.bin", lambda *it: progress.append(it)
    )
    assert len(progress) == 3 and progress[-1][0] == progress[-1][1], progress
    await messenger.conversations().mark_read(FRIEND, received.seq)
    print("downloaded", flush=True)

    answered = asyncio.Event()

    async def answer(message):
        await synod.stream(messenger, message.peer, ["still ", None, "here"], reply_to=message.seq)
        answered.set()

    consuming = asyncio.create_task(synod.consume(messenger, answer))
    await answered.wait()
    consuming.cancel()
    assert await asyncio.wait([consuming]) and consuming.cancelled()


async def offline_run(messenger):
    await wait_for(messenger.timeline(FRIEND, 50), "after the kill")
    try:
        await asyncio.wait_for(messenger.messages().send(FRIEND, with_file("written offline")), 1)
    except TimeoutError:
        print("queued", flush=True)
    await asyncio.Event().wait()


async def main():
    async def token():
        return Path("session.json").read_text()

    async with synod.connect(URL, "data", USER, token=token, ca_file="ca.pem") as messenger:
        if PHASE == "first":
            await first_run(messenger)
        elif PHASE == "offline":
            await offline_run(messenger)
        else:
            await messenger.messages().wait_until_sent()


asyncio.run(main())
