// Renders state.json. Strings enter the document only as text nodes, so a name cannot become markup.

const POLL_MS = 1000;
const TIMEOUT_MS = 5000;
const COLORS = ["#3b7dd8", "#2aa889", "#e3a531", "#8d6bd1", "#5cc0de", "#8fae3c", "#a67c5b", "#6b7c93"];

const builder = (namespace) => (tag, attributes, ...children) => {
  const element = document.createElementNS(namespace, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
};
const html = builder("http://www.w3.org/1999/xhtml");
const svg = builder("http://www.w3.org/2000/svg");
const note = (text) => html("small", {}, text);

function fill(id, ...children) {
  const element = document.getElementById(id);
  const next = element.cloneNode();
  next.append(...children);
  // Unchanged content keeps its selection and tooltips.
  if (!next.isEqualNode(element)) element.replaceChildren(...next.childNodes);
}

const scaled = (base, ...units) => (value) => {
  if (value === null) return "–";
  let unit = 0;
  for (; value >= base && unit < units.length - 1; unit++) value /= base;
  return value.toLocaleString("en", { maximumFractionDigits: value < 100 ? 1 : 0 }) + units[unit];
};
const count = scaled(1, "");
const rate = scaled(1, "/s");
const bytes = scaled(1024, " B", " KiB", " MiB", " GiB", " TiB");
const duration = scaled(1000, " µs", " ms", " s");
const rowRate = scaled(1000, "/s", " k/s", " M/s", " G/s");
const percent = (share) => `${count(100 * share)}%`;

const UNITS = { count, rate, bytes, duration };
const FIGURES = [
  ["Throughput", "operations", rate, () => "operations, all replicas"],
  ["Scan latency", "latency_us", duration, () => "mean per cycle"],
  ["Operations per scan", "per_scan", count, (totals) => `${count(totals.queued)} queued`],
  ["Memory", "memory_bytes", bytes, (totals) => `of ${bytes(totals.memory_limit)}`],
  ["Commits", "commits", rate, (totals) => `aborts ${rate(totals.aborts)}`],
  ["Feed lag", "feed_lag", count, (totals) => `${count(totals.feeds)} feeds`],
  ["Direct lookups", "lookups", rate, (totals) => `mean ${duration(totals.lookup_latency_us)}`],
  ["Direct queries", "direct_queries", rate, () => "programs that skip the log"],
  ["Direct latency", "direct_latency_us", duration, () => "mean per direct query"],
  ["Program reads", "program_reads", rate, (totals) => `declined ${rate(totals.program_declines)}`],
  ["Shared reads", "shared_reads", rate, () => "in a common scan"],
  ["Rows scanned", "rows_scanned", rowRate, () => "all executors"],
  ["Rows reused", "rows_reused", rowRate, () => "in place of a scan"],
  ["Reusing reads", "reusing_reads", rate, () => "that use kept results"],
  ["Kept results", "kept_bytes", bytes, () => "all replicas"],
];
const COLUMNS = [
  ["Rows", "rows", count],
  ["Operations", "operations", rate],
  ["Latency", "latency_us", duration],
  ["Memory", "memory_bytes", bytes],
  ["Feed lag", "feed_lag", count],
];

const span = (history) => history.at(-1).time_s - history[0].time_s;

function figure({ totals, history }, [title, key, format, caption]) {
  const known = history.map((sample) => sample[key]).filter(Number.isFinite);
  const peak = known.length ? Math.max(...known) : null;
  if (peak === null) return html("section", {}, html("h2", {}, title), html("b", {}, "–"), note("no data"));
  const steps = history.map((sample, i) => {
    if (!Number.isFinite(sample[key])) return "";
    const x = (sample.time_s - history[0].time_s) / (span(history) || 1);
    const point = `${100 * x} ${100 - (100 * sample[key]) / (peak || 1)}`;
    return i && Number.isFinite(history[i - 1][key]) ? `L${point}` : `M${point}h0`;
  });
  const chart = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, svg("path", { d: steps.join("") }));
  const value = html("b", {}, format(totals[key]));
  return html("section", {}, html("h2", {}, title), value, note(caption(totals)), chart, note(`peak ${format(peak)}`));
}

function describeRange({ table, low, high, replicas, replication }) {
  const extent = table || `${percent(low)} to ${percent(high)}`;
  return `${extent}: ${replicas.join(", ") || "no replica"} (${replicas.length} of ${replication})`;
}

function rangeRow(range) {
  return html("div", { class: range.replicas.length < range.replication ? "bad" : "" }, describeRange(range));
}

function bands(range, colors) {
  const n = Math.max(range.replication, range.replicas.length);
  const width = Math.min(18, 51 / n);
  return Array.from({ length: n }, (_, i) => {
    const r = 112 - width * (i + 0.5);
    const length = 2 * Math.PI * r * (range.high - range.low);
    const attributes = {
      r,
      transform: `rotate(${360 * range.low - 90})`,
      "stroke-width": 0.85 * width,
      "stroke-dasharray": `${Math.max(length - 2, length / 2)} 1000`,
      ...(i < range.replicas.length ? { stroke: colors.get(range.replicas[i]) } : { class: "missing" }),
    };
    return svg("circle", attributes, svg("title", {}, describeRange(range)));
  });
}

function ring(view, colors) {
  const fewest = Math.min(...view.ranges.map((range) => range.replicas.length));
  const { replication } = view.ranges[0];
  const labels = view.ring.map(({ at, name }) => {
    const isLive = view.ranges.some((range) => range.replicas.includes(name));
    const angle = 2 * Math.PI * at;
    return svg("text", { x: 127 * Math.sin(angle), y: -124 * Math.cos(angle), class: isLive ? "" : "bad" }, name);
  });
  const picture = svg(
    "svg",
    { viewBox: "-145 -138 290 276", role: "img", "aria-label": view.ranges.map(describeRange).join("; ") },
    ...view.ranges.flatMap((range) => bands(range, colors)),
    ...labels,
    svg("text", { y: -7, class: fewest < replication ? "count bad" : "count" }, `${fewest} of ${replication}`),
    svg("text", { y: 15, "font-size": 11 }, "minimum live"),
  );
  return [picture, note("One band per replica; a red line is a missing one.")];
}

function nodeRow(node, colors) {
  const isStorage = node.role === "storage";
  const swatch = svg("rect", { width: 10, height: 10, rx: 2, fill: isStorage ? colors.get(node.name) : "none" });
  return html(
    "tr",
    {},
    html("td", {}, svg("svg", {}, swatch), node.name),
    html("td", {}, node.role),
    html("td", {}, node.version ?? ""),
    html("td", { class: node.is_faulty ? "bad" : node.state === "leader" ? "good" : "" }, node.state),
    ...COLUMNS.map(([, key, format]) => html("td", {}, isStorage ? format(node[key]) : "")),
  );
}

function moveRow({ title, done, total }) {
  return html("div", {}, html("progress", { value: done, max: total }), `${title} (${done} of ${total} transfers)`);
}

function statementRow({ table, kind, share_done, is_waiting, waiter, holder }) {
  const wait = waiter ? `${waiter} waits for a transaction of ${holder}` : "waiting for its turn";
  const state = is_waiting ? wait : `${percent(share_done)} prepared`;
  return html("div", {}, html("progress", { value: share_done }), `${table}: ${kind} (${state})`);
}

function list(items, row) {
  if (items === null) return [note("Unknown: no router has reported the configuration")];
  return items.length ? items.map(row) : [note("None")];
}

function render(view) {
  const storages = view.nodes.filter((node) => node.role === "storage");
  const colors = new Map(storages.map((node, i) => [node.name, COLORS[i % COLORS.length]]));
  const titles = ["Node", "Role", "Version", "State", ...COLUMNS.map(([title]) => title)];
  const headings = titles.map((title) => html("th", {}, title));
  fill("name", view.name);
  fill("summary", `leader: ${view.leader ?? "none"} · charts: last ${Math.round(span(view.history))} s`);
  fill("warnings", ...view.warnings.map(({ message, hint }) => html("li", {}, message, note(hint))));
  const service = (view.service ?? []).map(({ title, unit, caption }) => [title, title, UNITS[unit], () => caption]);
  fill("figures", ...[...FIGURES, ...service].map((each) => figure(view, each)));
  fill("ring", ...(view.ring.length ? ring(view, colors) : list(view.ranges, rangeRow)));
  fill("nodes", html("tr", {}, ...headings), ...view.nodes.map((node) => nodeRow(node, colors)));
  fill("tables", ...list(view.tables, (name) => html("code", {}, name)));
  fill("moves", ...list(view.moves, moveRow));
  fill("clients", ...list(view.clients, ({ version, names }) => html("div", {}, `${version}: ${names.join(", ")}`)));
  fill("statements", ...list(view.statements, statementRow));
  document.querySelector("main").hidden = false;
}

let sampledAt = null;

async function refresh() {
  const { view, stale, age_s } = await fetch("state.json", { signal: AbortSignal.timeout(TIMEOUT_MS) })
    .then((response) => response.json())
    .catch(() => ({ stale: "the dashboard server is not responding" }));
  setTimeout(refresh, POLL_MS);
  if (view) {
    render(view);
    sampledAt = Date.now() - 1000 * age_s;
  }
  const age = sampledAt ? `Stale data, ${Math.round((Date.now() - sampledAt) / 1000)} s old` : "No data";
  fill("stale", ...(stale ? [`${age}: ${stale}`] : []));
  if (stale || view) {
    const health = stale ? "stale" : view.is_healthy ? "healthy" : "unhealthy";
    fill("health", health);
    document.getElementById("health").className = health === "healthy" ? "good" : "bad";
    document.title = `crescando: ${health}`;
  }
}

refresh();
