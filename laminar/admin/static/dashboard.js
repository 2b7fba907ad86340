// The panels of nodes and jobs alike, and the stream that feeds them.
function showProgress({ read, written, left_s, state }) {
  if (read === null || state === "finished") return [];
  const bar = make("div.bar", { role: "progressbar", "aria-valuenow": Math.round(read * 100), "aria-label": "read" });
  for (const share of [read, written ?? 0]) {
    const part = make("i");
    part.style.width = `${share * 100}%`;
    bar.append(part);
  }
  const said = [`${percent(read)} read`];
  if (written !== null) said.push(`${percent(written)} written`);
  if (left_s !== null) said.push(`about ${duration(left_s)} left`);
  return [bar, make("p", {}, said.join(" · "))];
}

function showSeries({ total, rate, rates }, [begin, ...times]) {
  const unit = total.unit === "rows" ? " rows" : "";
  const card = make("section", {}, make("h2", {}, total.name), make("p.big", {}, value(total)),
    make("p.soft", {}, `${short(rate, total.unit)}${unit}/s`));
  if (rates.length > 1) {
    const most = Math.max(...rates) || 1, span = times.at(-1) - begin || 1;
    const points = [rates[0], ...rates].map((it, i) => `${((times[i - 1] ?? begin) - begin) / span * 100},${30 - it / most * 28}`).join(" L");
    card.append(make("svg.chart", { viewBox: "0 0 100 30", preserveAspectRatio: "none", role: "img",
      "aria-label": `${total.name} per second, up to ${short(most, total.unit)}` },
      make("path.area", { d: `M0,30 L${points} L100,30 Z` }), make("path.curve", { d: `M${points}` })));
  }
  return card;
}

const NODES_MAX = 16;
function showWaits(waits, workers) {
  if (workers.length < 2 && !waits.length) return [];
  const heading = make("h2", {}, "Backpressure");
  if (!waits.length) return [heading, make("p", {}, "None")];
  const names = [...new Set(waits.flatMap(({ who, whom }) => [who, whom]))].slice(0, NODES_MAX);
  if (names.length < NODES_MAX) // the others, as far as there is room
    names.push(...workers.map(it => it.name).filter(it => !names.includes(it)).slice(0, NODES_MAX - names.length));
  names.sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  const place = new Map(names.map((name, i) => {
    const angle = Math.PI * (2 * i / names.length - (names.length === 2 ? 1 : .5));
    return [name, [170 + 85 * Math.cos(angle), 115 + 92 * Math.sin(angle)]];
  }));
  const height = Math.max(...[...place.values()].map(([, y]) => y)) + 35;
  const graph = make("svg.graph", { viewBox: `0 0 340 ${height}`, role: "img", "aria-label": "arrows from blocked senders to their receivers" },
    arrowTip("tip"));
  for (const { who, whom, share } of waits) {
    if (!place.has(who) || !place.has(whom)) continue;
    const [[x1, y1], [x2, y2]] = [place.get(who), place.get(whom)];
    const length = Math.hypot(x2 - x1, y2 - y1), [dx, dy] = [(x2 - x1) / length, (y2 - y1) / length];
    graph.append(make("path", { d: `M${x1 + dx * 14},${y1 + dy * 14} Q${(x1 + x2) / 2 - dy * 18},${(y1 + y2) / 2 + dx * 18} ${x2 - dx * 14},${y2 - dy * 14}`,
      "stroke-width": 1 + 4 * share, opacity: .3 + .7 * share, "marker-end": "url(#tip)" }));
  }
  for (const [name, [x, y]] of place) {
    const slow = waits.some(it => it.whom === name && it.share >= .2);
    const side = Math.abs(x - 170) < 5 ? 0 : Math.sign(x - 170); // names are outside
    graph.append(make(slow ? "g.slow" : "g", {}, make("circle", { cx: x, cy: y, r: 9 }),
      make("text", { x: x + 14 * side, y: y + (side ? 4 : y > 115 ? 22 : -14), "text-anchor": ["end", "middle", "start"][side + 1] },
        name.length > 12 ? name.slice(0, 11) + "…" : name)));
  }
  const told = waits.slice(0, 5).map(({ who, whom, share }) =>
    make("p", {}, `${who} waits for ${whom} `, make("span.soft", {}, `${percent(share)} of the time`)));
  return [heading, graph, ...told];
}

function showPartitions(found) {
  if (!found) return [];
  const { bars, count: all, rows, largest, largest_rows } = found, average = rows / all;
  const most = Math.max(...bars), width = 100 / bars.length;
  const drawing = make("svg.bars", { viewBox: "0 0 100 60", preserveAspectRatio: "none", role: "img", "aria-label": "rows per partition" });
  bars.forEach((it, i) => drawing.append(make(it === most && most >= 2 * average ? "rect.largest" : "rect",
    { x: i * width + width * .1, width: width * .8, y: 60 - it / most * 58, height: it / most * 58 })));
  const line = 60 - average / most * 58;
  drawing.append(make("line", { x1: 0, x2: 100, y1: line, y2: line }));
  return [make("h2", {}, `Rows in ${count(all)} partitions`), drawing,
    make("p", {}, `${count(average)} on average; the largest is ${largest} with ${count(largest_rows)}`)];
}

function showWorkers(workers, hidden) {
  if (!workers.length) return [];
  const rows = workers.map(worker => make("tr", {}, make("td", {}, worker.name), make("td", {}, worker.state),
    ...worker.figures.map(figure => make("td", { "data-name": figure.name }, value(figure)))));
  const listed = table(["name", "state", ...workers[0].figures.map(figure => figure.name)], rows);
  return hidden ? [listed, make("p.soft", {}, `and ${count(hidden)} more`)] : [listed];
}

// A traceback or a stack follows the first line.
function showFinding(text) {
  const [first, ...rest] = text.split("\n");
  return rest.length ? make("details.finding", {}, make("summary", {}, first), make("pre", {}, rest.join("\n"))) : make("p.finding", {}, text);
}

// A panel whose data is unchanged keeps its selection, its scroll position and its open details.
const shown = new Map();
function fill(id, render, ...data) {
  const text = JSON.stringify(data);
  if (shown.get(id) !== text) at(id).replaceChildren(...render(...data));
  shown.set(id, text);
}
const showText = text => text ? [text] : [];

const TITLE_LENGTH_MAX = 100;
let latest = null;
function show(overview) {
  latest = overview;
  const { headline } = overview, { is_job } = headline;
  const title = clipped(headline.title.trim().replace(/\s+/g, " "), TITLE_LENGTH_MAX);
  const planning = headline.planning_s >= .1 ? ` (${duration(headline.planning_s)} of it planning)` : "";
  const state = [overview.error ? "failed" : headline.state, duration(headline.planning_s + headline.seconds) + planning, headline.subtitle];
  document.title = (headline.read === null || headline.ended ? "" : `${percent(headline.written ?? headline.read)} `) + title;
  at("state").textContent = state.filter(Boolean).join(" · ");
  fill("title", showText, title);
  fill("query", showText, title === headline.title.trim() ? "" : headline.title.replace(/^\s*\n|\s+$/g, ""));
  fill("error", showText, overview.error);
  fill("limit", showText, overview.limit);
  fill("progress", showProgress, headline);
  fill("findings", findings => findings.map(showFinding), overview.findings);
  if (overview.steps.length) fill("graph", showGraph, "Steps", overview.steps.map(stepBox));
  else fill("graph", showGraph, "Stages", overview.graph.map(stageBox));
  fill("steps", showSteps, overview.steps, headline.ended);
  fill("checkpoints", showCheckpoints, overview.checkpoints);
  fill("tasks", showTasks, overview.tasks, headline.seconds);
  fill("stages", showStageTimes, overview.graph);
  fill("series", (series, times) => series.map(one => showSeries(one, times)), overview.series.filter(({ total }) => total.value || !is_job), overview.times);
  fill("waits", showWaits, overview.waits, is_job && !overview.waits.length ? [] : overview.workers);
  fill("partitions", showPartitions, overview.partitions);
  fill("workers", showWorkers, overview.workers, overview.workers_hidden);
}

function follow() {
  const events = new EventSource("events" + location.search); // the token; a cookie would also go to other ports
  events.onmessage = event => {
    show(JSON.parse(event.data));
    if (latest.headline.ended) events.close();
  };
  events.onerror = () => {
    at("state").textContent = latest ? `disconnected after ${duration(latest.headline.seconds)}; retrying …` : "cannot connect; retrying …";
    if (events.readyState !== EventSource.CLOSED) return;
    at("state").textContent = "refused; retrying … A restarted server has a new link.";
    setTimeout(follow, 3000); // it does not try again itself
  };
}
if (at("overview")) show(JSON.parse(at("overview").textContent));
else follow();
