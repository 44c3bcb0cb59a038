"""Provisions a user, and replies to each message for that user that a webhook reports."""

import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import quote

import httpx
from standardwebhooks import Webhook, WebhookVerificationError

PORT = int(os.environ.get("PORT", 3001))
SUPPORT = "support"

synod = httpx.Client(
    base_url=os.environ.get("SYNOD_URL", "http://127.0.0.1:7403"),
    headers={"Authorization": f"Bearer {os.environ['SYNOD_API_KEY']}"},
    timeout=10,
)


def send(receiver, message_id, text):
    """Sends a system message from the support user. It is stored once for each id."""
    message = {"receiverId": receiver, "messageId": message_id, "messageText": text, "system": True}
    response = synod.post("/v1/messages", headers={"Synod-User": SUPPORT}, json=message)
    # Failing makes the cluster deliver the event again, which cannot cure a refusal.
    if response.is_error and response.json()["retryable"]:
        response.raise_for_status()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            events = verifier.verify(body, dict(self.headers))["events"]
        except (WebhookVerificationError, ValueError):
            return self.send_error(401)
        for event in events:
            message = event["data"]
            print(event["type"], message.get("senderId"), message.get("messageText"), flush=True)
            if message.get("receiverId") == SUPPORT and message["senderId"] != SUPPORT:
                # An event can arrive twice, so the answer's id is derived from the message's.
                send(message["senderId"], f"thanks-{message['canonicalId']}", "Thanks, we will be in touch.")
        self.send_response(204)
        self.end_headers()


synod.put(f"/v1/admin/users/{quote(SUPPORT, safe='')}", json={"displayName": "Support"}).raise_for_status()

server = HTTPServer(("127.0.0.1", PORT), Handler)
# A real backend creates its webhook once, and keeps the secret.
request = {"url": f"http://127.0.0.1:{PORT}/", "types": ["message.created"]}
webhook = synod.post("/v1/admin/webhooks", json=request).raise_for_status().json()
verifier = Webhook(webhook["secret"])
try:
    print("Waiting for events", flush=True)
    server.serve_forever()
except KeyboardInterrupt:
    pass
finally:
    synod.delete(f"/v1/admin/webhooks/{webhook['id']}")
