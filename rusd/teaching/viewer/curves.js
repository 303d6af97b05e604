// Charts of throughput and latency, for runs that last minutes and have thousands of calls.

import uPlot from "./vendor/uplot.js";
import { html, useEffect, useRef } from "../../web/vendor/preact.js";

const HEIGHT = 170;

/** The columns for the charts, one row for each second.  `median` and `slowest` (99th percentile) are in ms. */
export function columns(rate) {
  const seconds = [...rate.seconds.keys()].sort((one, other) => one - other);
  const table = { second: [], committed: [], ok: [], failed: [], unknown: [], median: [], slowest: [] };
  for (let second = seconds[0]; second <= seconds.at(-1); second++) {
    const { times = [], ...counts } = rate.seconds.get(second) ?? {};
    const sorted = [...times].sort((one, other) => one - other);
    const at = (part) => sorted[Math.min(sorted.length - 1, Math.floor(part * sorted.length))] ?? null;
    table.second.push(second);
    for (const name of ["committed", "ok", "failed", "unknown"]) table[name].push(counts[name] ?? 0);
    table.median.push(at(0.5));
    table.slowest.push(at(0.99));
  }
  return table;
}

export function Curves({ app }) {
  const table = columns(app.history.rate);
  if (table.second.length < 2) return html`<p class="muted">There is nothing to draw yet.</p>`;
  const hasCalls = table.median.some((time) => time !== null);
  const hasCommits = table.committed.some(Boolean);
  return html`
    <div class="curves">
      ${hasCommits && html`
        <${Chart} app=${app} title="Committed entries per second" seconds=${table.second}
          series=${[["committed", "--ok", [], table.committed]]} />`}
      ${hasCalls && !app.lab && html`
        <${Chart} app=${app} title="Calls per second" seconds=${table.second}
          series=${[
            ["succeeded", "--ok", [], table.ok],
            ["failed", "--fault", [7, 4], table.failed],
            ["unknown", "--muted", [2, 3], table.unknown],
          ]} />`}
      ${hasCalls && html`
        <${Chart} app=${app} title="Latency in ms" seconds=${table.second}
          series=${[["median", "--ok", [], table.median], ["99th percentile", "--muted", [7, 4], table.slowest]]} />`}
    </div>`;
}

/** One chart.  `series` are `[name, colour, dashes, values]`.  Clicking it jumps to that time. */
function Chart({ app, title, seconds, series }) {
  const box = useRef();
  const plot = useRef();
  useEffect(() => {
    const style = getComputedStyle(box.current);
    const read = (name) => style.getPropertyValue(name).trim();
    plot.current = new uPlot(settings(app, series, read, box.current.clientWidth), null, box.current);
    const observer = new ResizeObserver(([{ contentRect: { width } }]) => plot.current.setSize({ width, height: HEIGHT }));
    observer.observe(box.current);
    return () => {
      observer.disconnect();
      plot.current.destroy();
    };
  }, []);
  useEffect(() => {
    plot.current.setData([seconds, ...series.map(([, , , values]) => values)]);
  });
  return html`<h3>${title}</h3><div ref=${box}></div>`;
}

function settings(app, series, read, width) {
  const axis = { stroke: read("--muted"), grid: { stroke: read("--line"), width: 1 }, ticks: { show: false } };
  axis.font = "12px 'Atkinson Hyperlegible Next', sans-serif";
  return {
    width,
    height: HEIGHT,
    scales: { x: { time: false }, y: { range: (_, least, most) => [0, Math.max(1, most * 1.1)] } },
    cursor: { sync: { key: "rusd" }, drag: { x: false, y: false }, points: { size: 7 } },
    legend: { show: series.length > 1, markers: { width: 3 } },
    axes: [{ ...axis, size: 24 }, { ...axis, size: 44 }],
    series: [
      { label: "second" },
      ...series.map(([label, colour, dash]) => ({ label, stroke: read(colour), dash, width: 1.75, points: { show: false } })),
    ],
    hooks: {
      drawClear: [(plot) => drawFaults(plot, app.history, read("--fault"))],
      draw: [(plot) => drawNow(plot, app.player.time, read("--text"))],
      ready: [(plot) => plot.over.addEventListener("click", () => app.seek(plot.posToVal(plot.cursor.left, "x") * 1000))],
    },
  };
}

/** Shade the periods with active faults, behind the curves. */
function drawFaults({ ctx, bbox, valToPos }, history, colour) {
  ctx.save();
  ctx.fillStyle = colour;
  ctx.globalAlpha = 0.13;
  for (const { from, to = history.end } of history.faults) {
    const left = Math.max(bbox.left, valToPos(from / 1000, "x", true));
    const right = Math.min(bbox.left + bbox.width, valToPos(to / 1000, "x", true));
    if (right > left) ctx.fillRect(left, bbox.top, right - left, bbox.height);
  }
  ctx.restore();
}

function drawNow({ ctx, bbox, valToPos }, time, colour) {
  const x = valToPos(time / 1000, "x", true);
  if (!(x >= bbox.left && x <= bbox.left + bbox.width)) return;
  ctx.fillStyle = colour;
  ctx.fillRect(x - 1, bbox.top, 2, bbox.height);
}
