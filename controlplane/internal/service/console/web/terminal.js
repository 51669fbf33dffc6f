import { useEffect, useRef, useState } from "preact/hooks";
import { gatewaySocket, path } from "./api.js";
import { Alert, Card, html } from "./ui.js";

// One shell per browser tab and sandbox, which survives a reload.
const sessionId = (sessionStorage.terminal ??= `console-${crypto.getRandomValues(new Uint32Array(2)).join("")}`);

async function open(element, sandbox, signal, onClose) {
  const [xterm, { FitAddon }] = await Promise.all([import("./third_party/xterm/xterm.js"), import("./third_party/xterm/addon-fit.js")]);
  if (signal.aborted) return;
  const terminal = new xterm.Terminal({ fontSize: 13, fontFamily: getComputedStyle(document.body).getPropertyValue("--mono"), scrollback: 5000, theme: { background: "#10141c" } });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.attachCustomKeyEventHandler((e) => !(e.key === "Tab" && e.shiftKey));
  terminal.open(element);
  fit.fit();
  terminal.focus();

  const socket = gatewaySocket(path`/sandboxes/${sandbox}/terminal/ws?sessionId=${sessionId}&cols=${terminal.cols}&rows=${terminal.rows}`);
  const opened = new Promise((resolve) => (socket.onopen = resolve));
  const send = (message) => opened.then(() => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify(message)));
  socket.onmessage = (event) => terminal.write(JSON.parse(event.data).data ?? "");
  socket.onclose = ({ reason }) => signal.aborted || onClose(reason ? `The shell has ended: ${reason}.` : "No connection to the sandbox.");
  terminal.onData((data) => send({ type: "input", data }));
  terminal.onResize((size) => send({ type: "resize", ...size }));
  const observer = new ResizeObserver(() => fit.fit());
  observer.observe(element);
  signal.onabort = () => {
    observer.disconnect();
    socket.close();
    terminal.dispose();
  };
}

export function Terminal({ sandbox }) {
  const element = useRef();
  const [attempt, setAttempt] = useState(0);
  const [closed, setClosed] = useState();
  useEffect(() => {
    const lifetime = new AbortController();
    setClosed();
    open(element.current, sandbox, lifetime.signal, setClosed).catch((error) => setClosed(error.message));
    return () => lifetime.abort();
  }, [sandbox, attempt]);
  return html`
    ${closed && html`<${Alert} tone="busy"><span>${closed}</span><button onClick=${() => setAttempt(attempt + 1)}>Reconnect</button><//>`}
    <${Card} title="Terminal" actions=${html`<span class="muted">Keeps the sandbox awake. Shift+Tab leaves it.</span>`}>
      <div class="screen"><div ref=${element} /></div>
    <//>`;
}
