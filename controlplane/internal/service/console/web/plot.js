import { useEffect, useRef } from "preact/hooks";
import { clock, day, rate } from "./format.js";
import { Card, html } from "./ui.js";

const color = (name) => () => getComputedStyle(document.body).getPropertyValue(`--${name}`);

// Plot draws series of {label, color} over time. data is as uPlot takes it: the
// seconds, then the values of each series. range is the [first, last] second.
export function Plot({ series, data, range, format, floor = 1, title }) {
  const element = useRef();
  const plot = useRef();
  const shown = useRef();
  shown.current = range;
  useEffect(() => {
    const size = () => ({ width: element.current.clientWidth, height: 190 });
    const axis = { stroke: color("muted"), grid: { stroke: color("line"), width: 1 }, ticks: { show: false }, font: "12px system-ui" };
    const label = (t) => (shown.current[1] - shown.current[0] > 100_000 ? day(t * 1000) : clock(t * 1000));
    const steps = Array.from({ length: 50 }, (_, i) => 2 ** i);
    plot.current = new uPlot({
      ...size(),
      cursor: { drag: { x: false }, y: false },
      scales: { x: { range: () => shown.current }, y: { range: (_, min, max) => [0, Math.max(floor, max * 1.1)] } },
      axes: [
        { ...axis, grid: { show: false }, space: 110, size: 30, values: (_, ticks) => ticks.map(label) },
        { ...axis, size: 78, incrs: steps, values: (_, ticks) => ticks.map(format) },
      ],
      series: [
        { label: "Time", value: (_, t) => (t ? label(t) : "now") },
        ...series.map((s) => ({
          label: s.label, stroke: color(s.color), fill: () => `${color(s.color)()}22`, width: 2, points: { show: false },
          value: (u, value, i, hovered) => format((hovered === null ? u.data[i].at(-1) : value) ?? 0),
        })),
      ],
    }, data, element.current);
    const observer = new ResizeObserver(() => element.current && plot.current.setSize(size()));
    observer.observe(element.current);
    return () => {
      observer.disconnect();
      plot.current.destroy();
    };
  }, []);
  useEffect(() => plot.current.setData(data), [data]);
  return html`<div class="plot"><div ref=${element} role="img" aria-label=${title} /></div>`;
}

const directions = [{ label: "Read", color: "accent" }, { label: "Write", color: "second" }];

export function Throughput({ samples }) {
  // Nothing is sampled while no console is open.
  const points = samples.flatMap((s, i) => (i > 0 && s.time - samples[i - 1].time > 15_000 ? [{ time: s.time - 1 }, s] : [s]));
  const data = [points.map((p) => p.time / 1000), points.map((p) => p.read ?? null), points.map((p) => p.write ?? null)];
  const last = data[0].at(-1) ?? Date.now() / 1000;
  return html`
    <${Card} title="Throughput" actions=${html`<span class="muted">Between mounts and chunk servers</span>`}>
      <${Plot} title="Bytes read and written per second" series=${directions} data=${data} range=${[Math.min(data[0][0] ?? last, last - 30), last]} format=${rate} floor=${2 ** 20} />
    <//>`;
}
