"""Tests chat with Python's `websockets`.

If `SYNOD_VICTIM` holds the process id of the last node, the last test kills that node.
"""

import json
import os
import signal

from websockets.exceptions import ConnectionClosed

from support import NODES, Connection, User, is_ack, test, run_tests, is_message, assert_equal, text, until

VICTIM = os.environ.get("SYNOD_VICTIM")


@test("messages are acknowledged in order, delivered on another node and marked as read")
def talk():
    ann, ben = User("ann", 0), User("ben", 1)
    with ann.connect() as sender, ben.connect() as receiver:
        sender.send_items(*(text(ben.name, n, f"words {n}", senderId=ann.name, orderNumber=n, timestamp="9:47PM") for n in (1, 2, 3)))
        answers = sender.receive(3, is_ack)
        assert_equal([(one["messageId"], one["sequence"], one["receivedServer"]) for one in answers], [("m1", 1, True), ("m2", 2, True), ("m3", 3, True)])
        got = receiver.receive(3, is_message)
        assert_equal([(one["senderId"], one["messageText"], one["timestamp"]) for one in got], [(ann.name, f"words {n}", "9:47PM") for n in (1, 2, 3)])
        receiver.send_items({"conversationId": got[2]["conversationId"], "sequence": 3, "read": True})
        read = sender.receive(3, lambda item: is_ack(item) and item["read"])
        assert_equal([(one["messageId"], one["delivered"]) for one in read], [("m1", True), ("m2", True), ("m3", True)])
    for node in range(len(NODES)):
        with ben.connect(node) as conn:
            conn.send_items(text(ann.name, "probe", "hello again"))
            assert_equal(conn.receive(1)[0]["messageId"], "mprobe", "no message is delivered twice")


@test("the first frame may carry the token, and an invalid one is refused with 4401")
def first_frame():
    eve = User("eve", 2)
    with Connection(NODES[0], first={"token": eve.token}) as conn:
        assert conn.id
    with Connection(NODES[0], first={"token": "nonsense"}) as conn:
        assert_equal(conn.hello["error"]["code"], "unauthenticated")
        try:
            conn.next()
        except ConnectionClosed as closed:
            assert_equal(closed.rcvd.code, 4401)


@test("an offline user gets all missed messages first, once and in order")
def offline():
    fay, gus = User("fay", 0), User("gus", 1)
    with fay.connect() as sender:
        for n in range(1, 31):
            sender.send_items(text(gus.name, n, f"words {n}"))
        sender.receive(30, is_ack)
        with gus.connect(2) as receiver:
            frame = receiver.next()
            assert_equal(frame["messages"][0]["payload"][0]["messageId"], "m1")
            receiver.items = [item for one in frame["messages"] for item in one["payload"]]
            got = receiver.receive(30, is_message)
            assert_equal([one["sequence"] for one in got], list(range(1, 31)))
            receiver.send_items({"conversationId": got[0]["conversationId"], "sequence": 30, "delivered": True})
            sender.receive(30, lambda item: is_ack(item) and item["delivered"])
        with gus.connect(0) as receiver:
            sender.send_items(text(gus.name, 31, "later"))
            assert_equal(receiver.receive(1, is_message)[0]["sequence"], 31)


@test("all members of a group see the same order")
def group():
    users = [User(name, node) for node, name in enumerate(["hal", "ida", "jon"])]
    created = users[0].http.post("/v1/groups", json={"name": "three", "members": [one.name for one in users[1:]]}).json()
    conns = [one.connect() for one in users]
    for n in range(10):
        for one, conn in zip(users, conns):
            conn.send_items({"groupId": created["groupId"], "messageId": f"{one.name} {n}", "messageText": "all at once"})
    histories = []
    for one, conn in zip(users, conns):
        conn.receive(10, is_ack)
        others = [item["sequence"] for item in conn.receive(20, is_message)]
        assert_equal(others, sorted(others))
        histories.append([item["canonicalId"] for item in one.history(created["groupId"])[0]])
        conn.close()
    assert_equal([len(history) for history in histories], [30, 30, 30])
    assert histories[0] == histories[1] == histories[2]


@test("errors leave the connection open, and large and fragmented frames are accepted")
def errors():
    kim, leo = User("kim", 0), User("leo", 1)
    with kim.connect() as sender:
        sender.send("this is no JSON")
        assert_equal(sender.next()["error"]["code"], "invalid_request")
        sender.send_items(text(leo.name, 1, "x", orderNumber=2))
        error = sender.receive(1, is_ack)[0]["error"]
        assert_equal((error["code"], error["expected"], error["retryable"]), ("out_of_order", 1, False))
        sender.send_items(text("nobody-at-all", 2, "x"))
        assert_equal(sender.receive(1, is_ack)[0]["error"]["code"], "no_such_user")
        frame = json.dumps({"connection_id": sender.id, "payload": [text(leo.name, 3, "ü" * 32_768)]}, ensure_ascii=False)
        sender.send([frame[at : at + 1000] for at in range(0, len(frame), 1000)])
        assert_equal(sender.receive(1, is_ack)[0]["sequence"], 1)
        assert_equal(leo.history(kim.name)[0][0]["messageText"], "ü" * 32_768)


@test("presence follows the connection")
def presence():
    may, ned = User("may", 0), User("ned", 1)
    ned.http.post("/v1/groups", json={"members": [may.name]})  # lets may see ned
    seen = lambda: may.http.get(f"/v1/presence/{ned.name}").json()
    with may.connect() as sender:
        sender.send_items(text(ned.name, 1, "so we know each other"))
        sender.receive(1, is_ack)
        with ned.connect():
            until(lambda: seen()["online"], 1)
        until(lambda: not seen()["online"], 6)
        assert seen()["lastSeen"].endswith("Z")


@test(f"two hundred messages are there once and in order{', though their node is killed' if VICTIM else ''}")
def once():
    victim = VICTIM
    oda, pia = User("oda", -1), User("pia", 0)
    sender, receiver = oda.connect(), pia.connect()
    sent, answered = [text(pia.name, n, f"words {n}", orderNumber=n) for n in range(1, 201)], 0
    reconnects = 0
    while answered < len(sent):
        try:
            for item in sent[answered : answered + 20]:
                sender.send_items(item)
            if victim and answered >= 100:
                os.kill(int(victim), signal.SIGKILL)
                victim = None
            for item in sender.receive(min(20, len(sent) - answered), is_ack):
                # Messages after a retryable failure are refused as out of order.
                repeat = item["receivedServer"] or item["error"]["retryable"] or item["error"]["code"] == "out_of_order"
                assert repeat, item
                answered += item["receivedServer"]
        except (ConnectionClosed, TimeoutError, OSError):
            reconnects += 1
            sender = oda.connect(reconnects)
    assert_equal([item["sequence"] for item in receiver.receive(200, is_message)], list(range(1, 201)))
    last, page = pia.history(oda.name, after_id="m150", limit=100)
    assert_equal([item["messageText"] for item in last], [f"words {n}" for n in range(151, 201)])
    assert_equal(page["next_after_id"], None)


run_tests()
