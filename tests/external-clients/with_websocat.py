"""Tests chat with `websocat`, which maps each line to a frame."""

import json
import os
import subprocess

from support import CA, NODES, User, is_ack, test, run_tests, assert_equal, text


@test("lines become messages, and messages lines")
def talk():
    ann, ben = User("cat-ann", 0), User("cat-ben", 1)
    # The URL comes first, because `--header` consumes all later arguments.
    command = ["websocat", f"wss://{NODES[0]}/chat?encoding=text", "--header", f"Authorization: Bearer {ann.token}"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env={**os.environ, "SSL_CERT_FILE": CA}, **pipes) as cat, ben.connect() as receiver:
        hello = json.loads(cat.stdout.readline())
        frame = {"connection_id": hello["connection_id"], "payload": [text(ben.name, 1, "hello")]}
        print(json.dumps(frame), file=cat.stdin, flush=True)
        assert_equal(json.loads(cat.stdout.readline())["payload"][0]["receivedServer"], True)
        receiver.send_items(text(ann.name, 2, "and back"))
        receiver.receive(1, is_ack)
        assert_equal(json.loads(cat.stdout.readline())["payload"][0]["messageText"], "and back")
        cat.terminate()


run_tests()
