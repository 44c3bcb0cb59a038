"""Tests the REST API with `curl --http2`. Another client sends the messages that it reads."""

import json
import os
import subprocess
import tempfile

from support import CA, NODES, RUN, User, is_ack, test, run_tests, assert_equal, text

# What curl prints after the body: HTTP version, status and content type.
TRAILER_FORMAT = "\n%{http_version} %{http_code} %{content_type}"


def curl(path, *arguments, node=0, token=None):
    """Sends a request, checks that it used HTTP/2, and returns status, content type and body."""
    if token:
        arguments += ("--header", f"Authorization: Bearer {token}")
    url = f"https://{NODES[node % len(NODES)]}{path}"
    command = ["curl", "--http2", "--silent", "--show-error", "--cacert", CA, "--write-out", TRAILER_FORMAT, *arguments, url]
    body, trailer = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout.rsplit(b"\n", 1)
    version, status, kind = (trailer.decode() + " ").split(" ", 2)
    assert_equal(version, "2")
    return int(status), kind.strip(), body


def post(path, value, **more):
    """Posts JSON and parses the JSON response."""
    status, kind, body = curl(path, "--header", "Content-Type: application/json", "--data", json.dumps(value), **more)
    return status, kind, json.loads(body)


@test("registration, login, token refresh and logout")
def accounts():
    account = {"userId": f"curl+{RUN}", "password": "a long password"}
    assert_equal(post("/v1/users", account)[0::2], (201, {"userId": account["userId"]}))
    status, kind, problem = post("/v1/users", account, node=1)
    assert_equal((status, kind, problem["code"]), (409, "application/problem+json", "name_taken"))
    assert_equal(post("/v1/sessions", {**account, "password": "no"})[0], 401)
    status, _, session = post("/v1/sessions", {**account, "deviceName": "laptop"}, node=1)
    assert_equal(status, 201)
    assert_equal({"userId", "deviceId", "accessToken", "refreshToken", "expiresAt"} - set(session), set())
    status, _, session = post("/v1/sessions/refresh", {"refreshToken": session["refreshToken"]}, node=2)
    assert_equal(status, 200)
    token = session["accessToken"]
    assert_equal(curl(f"/v1/users/curl%2B{RUN}", token=token)[0], 200)
    assert_equal(curl("/v1/sessions/current", "--request", "DELETE", token=token)[0], 204)
    assert_equal([curl("/v1/sessions", token=token, node=node)[0] for node in range(len(NODES))], [401] * len(NODES))
    assert_equal(curl("/v1/sessions")[0], 401)


@test("history, a message by its id, and the list of conversations")
def history():
    bea, cal = User("bea", 0), User("cal", 1)
    with bea.connect() as conn:
        conn.send_items(*(text(cal.name, n, f"words {n}") for n in range(1, 6)))
        conn.receive(5, is_ack)
    for node in range(len(NODES)):
        page = json.loads(curl(f"/messages/{bea.name}?after_id=m2&limit=2", token=cal.token, node=node)[2])
        items = [item for frame in page["messages"] for item in frame["payload"]]
        assert_equal([item["messageText"] for item in items], ["words 3", "words 4"])
        assert_equal(json.loads(curl(f"/v1/messages/{items[0]['canonicalId']}", token=cal.token)[2])["messageId"], "m3")
        lines = json.loads(curl("/v1/conversations", token=cal.token, node=node)[2])["conversations"]
        assert_equal([(line["userId"], line["unread"]) for line in lines], [(bea.name, 5)])


@test("files upload and download, and an interrupted download resumes")
def files():
    dan = User("dan")
    with tempfile.TemporaryDirectory() as directory:
        source, back = os.path.join(directory, "there"), os.path.join(directory, "back")
        content = os.urandom(5_000_000)
        with open(source, "wb") as file:
            file.write(content)
        ways = [("--header", "Content-Type: application/zip", "--data-binary", f"@{source}"), ("--form", f"file=@{source};type=application/zip")]
        for way in ways:
            status, _, created = curl("/asset", *way, token=dan.token)
            assert_equal(status, 201, created)
            uri = json.loads(created)["uri"]
            assert_equal(curl(uri, "--range", "10-19", token=dan.token, node=1)[::2], (206, content[10:20]))
            with open(back, "wb") as file:
                file.write(content[:1_234_567])
            assert_equal(curl(uri, "--continue-at", "-", "--output", back, token=dan.token, node=2)[:2], (206, "application/zip"))
            with open(back, "rb") as file:
                assert file.read() == content
        assert_equal(curl(uri, "--range", "5000000-", token=dan.token)[0], 416)
        assert_equal(curl(uri, "--head", token=dan.token)[0], 200)


run_tests()
