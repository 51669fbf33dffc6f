"""An agent that counts its requests in a SQLite database on a volume."""

import json
import os
import sqlite3
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

RELEASE = int(os.environ["RELEASE"])


def increment():
    with closing(sqlite3.connect("/data/counter.db", timeout=60)) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS requests (id INTEGER PRIMARY KEY)")
        return db.execute("INSERT INTO requests DEFAULT VALUES").lastrowid


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = json.dumps({"count": increment(), "release": RELEASE}) + "\n"
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(body.encode())


print(f"starting release {RELEASE}")
ThreadingHTTPServer.request_queue_size = 1024  # with the default of 5, a burst loses connections
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
