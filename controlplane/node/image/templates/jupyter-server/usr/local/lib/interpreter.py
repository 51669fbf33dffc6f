"""Serves the code interpreter API of the Blaxel clients on Jupyter kernels.

POST /contexts starts a kernel. POST /execute runs code in one, and streams its
output as lines of JSON.
"""

import contextlib
import json
import os
import queue
import select
import tempfile
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MAX_BODY = 16 << 20
FORMATS = {
    "text/plain": "text", "text/html": "html", "text/markdown": "markdown", "text/latex": "latex",
    "image/png": "png", "image/jpeg": "jpeg", "image/svg+xml": "svg",
    "application/pdf": "pdf", "application/json": "json", "application/javascript": "javascript",
}


class Refusal(Exception):
    """Has an HTTP status and a message."""


class Context:
    """A kernel that runs one execution at a time. It starts on first use."""

    def __init__(self, cwd):
        self.cwd, self.lock, self.kernel, self.client = cwd, threading.Lock(), None, None

    def start(self):
        from jupyter_client import KernelManager  # slow, so the port opens first

        kernel = KernelManager(kernel_name="python3", transport="ipc", ip=os.path.join(tempfile.mkdtemp(), "kernel"))
        kernel.start_kernel(cwd=self.cwd)
        self.kernel, self.client = kernel, kernel.client()
        self.client.start_channels(hb=False, stdin=False, control=False)
        self.client.wait_for_ready(timeout=120)

    def stop(self):
        if self.kernel:
            self.client.stop_channels()
            self.kernel.shutdown_kernel(now=True)
            self.kernel = None

    def execute(self, code, env, send, abandoned):
        with self.lock:
            if abandoned():
                return
            try:
                if not (self.kernel and self.kernel.is_alive()):
                    self.stop()
                    self.start()
                if env:
                    self.run(f"import os as _os; _env = {{k: _os.environ.get(k) for k in {list(env)!r}}}; _os.environ.update({env!r})")
                self.run(code, send, abandoned)
                if env:
                    self.run("[_os.environ.pop(k, 0) if v is None else _os.environ.update({k: v}) for k, v in _env.items()]")
            except (OSError, RuntimeError) as failure:
                self.stop()
                send({"type": "error", "name": "KernelError", "value": f"{failure}; the context was reset", "traceback": ""})

    def run(self, code, send=None, abandoned=lambda: False):
        """Without send, the code leaves no output and no history."""
        request = self.client.execute(code, silent=not send, allow_stdin=False, stop_on_error=False)
        interrupted = None
        while True:
            if not interrupted and abandoned():
                self.kernel.interrupt_kernel()
                interrupted = time.monotonic()
            if interrupted and time.monotonic() - interrupted > 10:
                raise RuntimeError("the code ignored an interrupt")
            try:
                message = self.client.get_iopub_msg(timeout=0.5)
            except queue.Empty:
                if not self.kernel.is_alive():
                    raise RuntimeError("the kernel exited, perhaps for lack of memory") from None
                continue
            if message["parent_header"].get("msg_id") != request:
                continue
            if message["content"].get("execution_state") == "idle":
                break
            if send and (event := translate(message["msg_type"], message["content"])):
                send(event)
        with contextlib.suppress(queue.Empty):
            self.client.get_shell_msg(timeout=1)  # only repeats the outcome


def translate(kind, content):
    if kind == "stream":
        return {"type": content["name"], "text": content["text"], "timestamp": time.time_ns()}
    if kind == "execute_input":
        return {"type": "number_of_executions", "execution_count": content["execution_count"]}
    if kind == "error":
        return {"type": "error", "name": content["ename"], "value": content["evalue"], "traceback": "\n".join(content["traceback"])}
    if kind in ("execute_result", "display_data"):
        data = {FORMATS[mime]: value for mime, value in content["data"].items() if mime in FORMATS}
        return {"type": "result", "is_main_result": kind == "execute_result", **data}
    return None


contexts = {"default": Context(os.getcwd())}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        try:
            route = {"/contexts": self.create_context, "/execute": self.execute}.get(self.path)
            if not route:
                raise Refusal(404, "the routes are POST /contexts and POST /execute")
            route(self.body())
        except Refusal as refusal:
            self.begin(refusal.args[0], "application/json")
            self.send({"error": refusal.args[1]})

    def body(self):
        try:
            size = int(self.headers.get("Content-Length", ""))
            if not 0 <= size <= MAX_BODY:
                raise Refusal(413, "a request is limited to 16 MiB")
            body = json.loads(self.rfile.read(size))
            language = (body.get("language") or "python").lower()
        except (ValueError, AttributeError):
            raise Refusal(400, "send a JSON object with a Content-Length") from None
        if language not in ("python", "python3"):
            raise Refusal(400, f"there is no kernel for {language[:40]!r}; use python")
        return body

    def create_context(self, body):
        cwd, name = str(body.get("cwd") or os.getcwd()), str(uuid.uuid4())
        if not os.path.isdir(cwd):
            raise Refusal(400, f"cwd {cwd!r} is not a directory; create it first")
        contexts[name] = Context(cwd)
        self.begin(200, "application/json")
        self.send({"id": name, "language": "python", "cwd": cwd})

    def execute(self, body):
        code, env, context = body.get("code"), body.get("env_vars") or {}, contexts.get(str(body.get("context_id") or "default"))
        if not isinstance(code, str) or not isinstance(env, dict) or not all(isinstance(v, str) for v in env.values()):
            raise Refusal(400, "code must be a string, and env_vars an object of strings")
        if not context:
            raise Refusal(404, "no such context; create a new one")
        self.begin(200, "application/x-ndjson")
        # The client sends nothing more, so a readable socket means that it has gone.
        context.execute(code, env, self.send, lambda: bool(select.select([self.connection], [], [], 0)[0]))
        self.send({"type": "end_of_execution"})

    def begin(self, status, content_type):
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.end_headers()

    def send(self, value):
        try:
            self.wfile.write(json.dumps(value).encode() + b"\n")
        except ConnectionError:
            pass  # Context.run notices, and interrupts the code


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", 8888), Handler).serve_forever()
