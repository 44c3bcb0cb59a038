"""Tests the REST API with Python's `httpx` over HTTP/2."""

import asyncio
import hashlib
import os

import httpx

from support import NODES, RUN, TLS, User, is_ack, test, run_tests, assert_equal, text


@test("one connection carries a hundred concurrent requests")
def at_once():
    una = User("una")

    async def ask():
        headers = {"Authorization": f"Bearer {una.token}"}
        async with httpx.AsyncClient(http2=True, verify=TLS, headers=headers) as http:
            return await asyncio.gather(*(http.get(f"https://{NODES[0]}/v1/users/{una.name}") for _ in range(100)))

    assert_equal({(got.http_version, got.status_code, got.json()["userId"]) for got in asyncio.run(ask())}, {("HTTP/2", 200, una.name)})


@test("history is paged forwards and backwards without a gap, at every node")
def pages():
    vic, wes = User("vic", 0), User("wes", 1)
    with vic.connect() as conn:
        conn.send_items(*(text(wes.name, n, f"words {n}") for n in range(1, 26)))
        conn.receive(25, is_ack)
    for node in NODES:
        wes.http.base_url = f"https://{node}"
        seen, mark = [], {}
        while mark is not None:
            items, page = wes.history(vic.name, limit=10, **mark)
            seen += [item["sequence"] for item in items]
            mark = page["next_after_id"] and {"after_id": page["next_after_id"]}
        assert_equal(seen, list(range(1, 26)))
        items, page = wes.history(vic.name, limit=10, before_id="m25")
        assert_equal([item["sequence"] for item in items], list(range(15, 25)))
        assert page["next_before_id"]
    assert_equal(wes.http.get(f"/messages/{vic.name}", params={"limit": 101}).json()["code"], "limit_out_of_range")
    assert_equal(wes.http.get("/messages/nobody-at-all").status_code, 404)


@test("files upload as a body, a stream and a form, and download in full and by range")
def files():
    xia, yan = User("xia", 0), User("yan", 1)
    content = os.urandom(3_000_000)
    parts = (content[at : at + 100_000] for at in range(0, len(content), 100_000))
    kind = {"Content-Type": "application/x-thing"}
    ways = [{"content": content, "headers": kind}, {"content": parts, "headers": kind}]
    ways.append({"files": {"file": ("thing.bin", content, "application/x-thing")}})
    for way in ways:
        created = xia.http.post("/asset", **way)
        assert_equal(created.status_code, 201, created.text)
        created = created.json()
        assert_equal((created["size"], created["sha256"]), (len(content), hashlib.sha256(content).hexdigest()))
        assert_equal(yan.http.get(created["uri"]).status_code, 403)
        with xia.connect() as conn:
            conn.send_items({"receiverId": yan.name, "messageId": created["assetId"], "attachment": True, "attachmentURI": created["uri"]})
            assert_equal(conn.receive(1, is_ack)[0]["receivedServer"], True)
        for node in NODES:
            yan.http.base_url = f"https://{node}"
            whole = yan.http.get(created["uri"])
            assert_equal((whole.content == content, whole.headers["content-type"]), (True, "application/x-thing"))
            part = yan.http.get(f"/asset/{created['assetId']}", headers={"Range": "bytes=1000000-1999999"})
            assert_equal((part.status_code, part.content == content[1_000_000:2_000_000]), (206, True))
            assert_equal(yan.http.get(created["uri"], headers={"If-None-Match": whole.headers["etag"]}).status_code, 304)


@test("a group is created, read and left, and the former member is refused")
def groups():
    zoe, abe = User("zoe", 0), User("abe", 1)
    created = zoe.http.post("/v1/groups", json={"groupId": f"g/{RUN}", "name": "two", "members": [abe.name]})
    assert_equal(created.status_code, 201)
    path = f"/v1/groups/g%2F{RUN}"
    assert_equal({one["userId"]: one["role"] for one in abe.http.get(path).json()["members"]}, {zoe.name: "owner", abe.name: "member"})
    assert_equal(abe.http.delete(f"{path}/members/{abe.name}").status_code, 204)
    assert_equal(abe.http.get(path).json()["code"], "not_a_member")


run_tests()
