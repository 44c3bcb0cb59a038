"""Shared by the Python scripts: test users, connections and a test runner.

`SYNOD_NODES` lists the addresses of the running nodes, and `SYNOD_CA` names their CA certificate.
"""

import asyncio
import json
import os
import ssl
import sys
import threading
import time

import httpx
from websockets.asyncio.client import connect

NODES = os.environ["SYNOD_NODES"].split()
CA = os.environ["SYNOD_CA"]
# Two contexts, because `httpx` enables HTTP/2 on its own and the WebSockets use HTTP/1.1.
TLS, WEBSOCKET_TLS = (ssl.create_default_context(cafile=CA) for _ in range(2))
# Connections run on this loop, so they answer pings while a script is busy. The threaded client of
# `websockets` is not used: about one in 150 of its TLS handshakes hangs, with any server.
LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()
# A random suffix, so that user names do not collide between runs.
RUN = os.urandom(4).hex()
TIMEOUT_S = 20
TESTS = []


def test(what):
    """Registers a test. `run_tests` runs them in order of definition."""

    def add(function):
        TESTS.append((what, function))
        return function

    return add


def run_tests():
    """Runs all tests and prints their number. Stops at the first failure."""
    for what, function in TESTS:
        try:
            function()
        except Exception:
            print(f"failed: {what}", file=sys.stderr)
            raise
    print(f"{len(TESTS)} tests passed")


def assert_equal(got, wanted, about=""):
    """Fails and shows both values unless they are equal."""
    assert got == wanted, f"{got!r} is not {wanted!r} {about}"


def until(probe, seconds=TIMEOUT_S):
    """Polls until the function returns a true value, and returns it."""
    end = time.monotonic() + seconds
    while not (seen := probe()):
        assert time.monotonic() < end, "timed out"
        time.sleep(0.1)
    return seen


class User:
    """A user with one session."""

    def __init__(self, name, node=0):
        self.name, self.node = f"{name}-{RUN}", NODES[node % len(NODES)]
        self.http = httpx.Client(http2=True, verify=TLS, base_url=f"https://{self.node}", timeout=TIMEOUT_S)
        account = {"userId": self.name, "password": f"{name} has a long password"}
        assert_equal(self.http.post("/v1/users", json=account).status_code, 201)
        session = self.http.post("/v1/sessions", json={**account, "deviceName": "script"}).json()
        self.token = session["accessToken"]
        self.http.headers["Authorization"] = f"Bearer {self.token}"

    def connect(self, node=None):
        """Opens a connection, by default to the node that the user registered on."""
        where = self.node if node is None else NODES[node % len(NODES)]
        return Connection(where, {"Authorization": f"Bearer {self.token}"})

    def history(self, other, **query):
        """Returns one page of the history of a direct or group conversation."""
        page = self.http.get(f"/messages/{other}", params=query).raise_for_status().json()
        return [item for frame in page["messages"] for item in frame["payload"]], page


def wait(work):
    """Runs a coroutine on the connection loop and waits for its result."""
    return asyncio.run_coroutine_threadsafe(asyncio.wait_for(work, TIMEOUT_S), LOOP).result()


class Connection:
    """A WebSocket, authenticated by `headers` or by the token in the `first` frame."""

    def __init__(self, node, headers=None, first=None):
        # Ignore proxy environment variables: the nodes are local.
        options = {"ssl": WEBSOCKET_TLS, "additional_headers": headers, "proxy": None}

        async def dial():
            return await connect(f"wss://{node}/chat?encoding=text", **options)

        self.socket, self.items = wait(dial()), []
        if first:
            self.send(json.dumps(first))
        self.hello = self.next()
        self.id = self.hello.get("connection_id")

    def next(self):
        """Receives the next frame."""
        return json.loads(wait(self.socket.recv()))

    def send(self, frame):
        """Sends a text frame, or a list of its fragments."""
        wait(self.socket.send(frame))

    def close(self):
        """Closes the connection."""
        wait(self.socket.close())

    def send_items(self, *payload):
        """Sends payload items in one frame."""
        self.send(json.dumps({"connection_id": self.id, "payload": payload}))

    def receive(self, count=1, where=lambda item: True):
        """Returns the next `count` items that match `where`. Other items stay queued."""
        received = []
        while True:
            for item in [item for item in self.items if where(item)]:
                if len(received) < count:
                    received.append(item)
                    self.items.remove(item)
            if len(received) == count:
                return received
            frame = self.next()
            for one in frame.get("messages", [frame]):
                self.items.extend(one.get("payload", []))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def text(receiver, number, words, **more):
    """Builds a payload item for a text message."""
    return {"receiverId": receiver, "messageId": f"m{number}", "messageText": words, **more}


def is_ack(item):
    """Whether an item is the acknowledgement or status of a sent message."""
    return "receivedServer" in item and "messageText" not in item


def is_message(item):
    """Whether an item is an incoming message."""
    return "messageText" in item
