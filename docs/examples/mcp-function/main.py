"""An MCP server with one tool, which appends to a file on a drive.

It implements a minimum of the protocol so that it builds offline. For real work,
list an MCP SDK in requirements.txt and serve streamable HTTP on HOST:PORT.
"""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TOOL = {
    "name": "add_note",
    "description": "Save a note and return all notes.",
    "inputSchema": {"type": "object", "properties": {"text": {"type": "string"}}, "required": ["text"]},
}


def answer(request):
    match request:
        case {"method": "initialize"}:
            info = {"name": "notes", "version": "1"}
            return {"result": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": info}}
        case {"method": "ping"}:
            return {"result": {}}
        case {"method": "tools/list"}:
            return {"result": {"tools": [TOOL]}}
        case {"method": "tools/call", "params": {"name": "add_note", "arguments": {"text": str(text)}}}:
            with open("/notes/notes.txt", "a+") as notes:
                notes.write(text + "\n")
                notes.seek(0)
                return {"result": {"content": [{"type": "text", "text": notes.read()}]}}
        case {"method": "tools/call"}:
            return {"error": {"code": -32602, "message": "call add_note with a text"}}
    return {"error": {"code": -32601, "message": "method not found"}}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_error(405)

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200 if "id" in request else 202)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        if "id" in request:
            self.wfile.write(json.dumps({"jsonrpc": "2.0", "id": request["id"], **answer(request)}).encode() + b"\n")


ThreadingHTTPServer.request_queue_size = 1024  # with the default of 5, a burst loses connections
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
