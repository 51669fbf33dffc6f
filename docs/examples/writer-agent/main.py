"""An agent that asks a model and writes each answer to a drive."""

import base64
import json
import os
import urllib.error
import urllib.request
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL_URL = "{BL_RUN_URL}/{BL_WORKSPACE}/models/{MODEL}/v1/chat/completions".format_map(os.environ)


def post(url, body, headers):
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json", **headers})
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def access_token():
    """Exchanges the instance's own credential, as the SDKs do."""
    client, secret = base64.b64decode(os.environ["BL_CLIENT_CREDENTIALS"]).decode().split(":", 1)
    grant = {"grant_type": "client_credentials", "client_id": client, "client_secret": secret}
    return post(os.environ["BL_API_URL"] + "/oauth/token", grant, {})["access_token"]


def write_story(prompt, traceparent):
    # Passing traceparent on puts the model's span into the trace of this request.
    headers = {"Authorization": "Bearer " + access_token(), "traceparent": traceparent}
    reply = post(MODEL_URL, {"messages": [{"role": "user", "content": prompt}], "max_tokens": 200}, headers)
    text, name = reply["choices"][0]["message"]["content"], f"{uuid.uuid4().hex[:8]}.txt"
    with open(f"/stories/{name}", "x") as file:
        file.write(text + "\n")
        file.flush()
        os.fsync(file.fileno())
    print(f"wrote {name}")
    return {"file": name, "text": text}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            prompt = json.loads(body or "{}").get("inputs", "Write a story of two sentences.")
            self.reply(200, json.dumps(write_story(prompt, self.headers.get("traceparent", ""))))
        except urllib.error.HTTPError as refusal:
            reason = refusal.read().decode()
            print(f"the model refused: {reason.strip()}")
            self.reply(refusal.code, reason)

    def reply(self, status, body):
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(body.strip().encode() + b"\n")


ThreadingHTTPServer.request_queue_size = 1024  # with the default of 5, a burst loses connections
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
