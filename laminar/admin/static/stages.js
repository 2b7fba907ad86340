// The panels of a batch job: its stages, and its tasks over time.

const STAGE_COLOURS = 8;
const colourOf = stage => `s${stage % STAGE_COLOURS}`;
const clipped = (text, length) => [...text].length > length ? [...text].slice(0, length - 1).join("") + "…" : text;
const swatch = (kind, text) => make("span", {}, make(`i.${kind}`), text);
const tasksOf = stage => (stage.is_finished ? "" : `${count(stage.tasks_finished)} of `) + plural(stage.tasks, "task");

const BOX = { width: 236, height: 64, across: 48, down: 26 };
const LEVELS_IN_A_ROW = 4;

// A stage is one level before the earliest stage that reads it.
function levelsOf(stages) {
  const heights = new Map();
  const height = stage => {
    if (!heights.has(stage)) {
      const readers = stages.filter(other => other.inputs.includes(stage.number));
      heights.set(stage, Math.max(-1, ...readers.map(height)) + 1);
    }
    return heights.get(stage);
  };
  const levels = [];
  for (const stage of stages) (levels[height(stage)] ??= []).push(stage);
  return levels.reverse();
}

// An arrow that skips a level gets a place of its own there, or it would seem to start at a box that hides it.
function withPassages(stages) {
  const levels = levelsOf(stages), depthOf = number => levels.findIndex(level => level.some(stage => stage.number === number));
  const all = new Map();
  const from = (input, depth) => {
    if (depthOf(input) < 0 || depthOf(input) >= depth) return input;
    const number = `${input} at ${depth}`;
    all.set(number, { number, inputs: [from(input, depth - 1)] });
    return number;
  };
  for (const stage of stages) {
    const inputs = stage.inputs.map(input => from(input, depthOf(stage.number) - 1));
    all.set(stage.number, { ...stage, inputs });
  }
  return [...all.values()];
}

// Each box has a `number`, the numbers of its `inputs`, and three `lines` of text.
function showGraph(heading, boxes) {
  if (!boxes.length) return [];
  const stages = withPassages(boxes), levels = levelsOf(stages), breadth = Math.max(...levels.map(level => level.length));
  const isSideways = levels.length <= LEVELS_IN_A_ROW && innerWidth > 700;
  const [stepX, stepY] = [BOX.width + BOX.across, BOX.height + BOX.down];
  const places = new Map(levels.flatMap((level, depth) => level.map((stage, index) => {
    const side = index + (breadth - level.length) / 2;
    return [stage.number, isSideways ? [depth * stepX, side * stepY] : [side * stepX, depth * stepY]];
  })));
  const [columns, rows] = isSideways ? [levels.length, breadth] : [breadth, levels.length];
  const [width, height] = [columns * stepX - BOX.across + 2, rows * stepY - BOX.down + 2];
  const graph = make("svg.plan", { viewBox: `-1 -1 ${width} ${height}`, width, height, role: "img", "aria-label": "arrows in the direction of the rows" },
    arrowTip("reads"));
  for (const stage of stages) for (const input of stage.inputs.filter(number => places.has(number))) {
    const [[fromX, fromY], [toX, toY]] = [places.get(input), places.get(stage.number)];
    const [middleX, middleY] = [BOX.width / 2, BOX.height / 2];
    const path = isSideways
      ? `M${fromX + BOX.width},${fromY + middleY} C${toX - 16},${fromY + middleY} ${toX - 32},${toY + middleY} ${toX},${toY + middleY}`
      : `M${fromX + middleX},${fromY + BOX.height} C${fromX + middleX},${toY} ${toX + middleX},${toY - BOX.down} ${toX + middleX},${toY}`;
    const across = isSideways ? `h${BOX.width}` : `v${BOX.height}`;
    graph.append(make("path.edge", stage.lines ? { d: path, "marker-end": "url(#reads)" } : { d: `${path} ${across}` }));
  }
  for (const stage of boxes) {
    const [x, y] = places.get(stage.number), [name, description, figures] = stage.lines;
    graph.append(make(`svg.${colourOf(stage.number)}`, { x, y, width: BOX.width, height: BOX.height }, make("title", {}, `${name}\n${description}`),
      make("rect.box", { width: BOX.width, height: BOX.height, rx: 4 }), make("rect", { width: 5, height: BOX.height }),
      make("text.name", { x: 13, y: 19 }, clipped(name, 30)),
      make("text", { x: 13, y: 37 }, clipped(description, 32)),
      make("text.soft", { x: 13, y: 55 }, figures)));
  }
  return [make("h2", {}, heading), make("div.wide", {}, graph)];
}

const outputOf = ({ rows, size_bytes }) => rows || size_bytes ? [`${short(rows, "rows")} row${rows === 1 ? "" : "s"}`, short(size_bytes, "bytes")] : [];
const stageBox = stage => ({ ...stage,
  lines: [`stage ${stage.number} · ${tasksOf(stage)}`, stage.description, [...outputOf(stage), duration(stage.seconds)].join(" · ")] });

// A value, and under it a bar of the length `share`, 0 to 1.
function withBar(text, share) {
  const bar = make("b.share");
  bar.style.width = `${share * 3}rem`;
  return [text, bar];
}

// A row for a stage or a step. Each cell is a list of its contents.
const numberedRow = (number, description, names, cells) => make(`tr.${colourOf(number)}`, {},
  make("td", {}, swatch("swatch", String(number))), make("td", {}, ...description),
  ...cells.map((cell, index) => make("td", { "data-name": names[index] }, ...cell)));

function showStageTimes(stages) {
  const timed = stages.filter(stage => stage.tasks_finished);
  if (!timed.length) return [];
  const phases = Object.keys(timed[0].phases), isSpilled = timed.some(stage => stage.spilled_bytes);
  const names = ["rows", "bytes", ...isSpilled ? ["spilled"] : [], "median task", "largest task", ...phases];
  const longest = Math.max(...timed.flatMap(stage => Object.values(stage.phases))) || 1;
  const rows = timed.map(stage => {
    const cells = [
      [count(stage.rows)], [short(stage.size_bytes, "bytes")], ...isSpilled ? [[short(stage.spilled_bytes, "bytes")]] : [],
      [duration(stage.median_s)], [duration(stage.largest_s), make("small", { title: stage.largest_task }, clipped(stage.largest_task, 26))],
      ...Object.values(stage.phases).map(seconds => seconds ? withBar(duration(seconds), seconds / longest) : ["–"])];
    return numberedRow(stage.number, [stage.description], names, cells);
  });
  return [make("h2", {}, "Time of the tasks in each stage"), make("div.wide", {}, table(["stage", "", ...names], rows))];
}

const TASK_KINDS = ["running", "retry", "failed", "lost", "cancelled"];
function taskKind({ state, is_retry, is_lost }) {
  if (is_lost) return "lost";
  return is_retry && ["running", "finished"].includes(state) ? "retry" : state;
}

function showTasks(lanes, now) {
  const all = lanes.flatMap(lane => lane.rows.flat());
  if (!all.length) return [];
  const begin = all.reduce((first, bar) => Math.min(first, bar.start_s), now), span = now - begin || 1;
  const attempts = bars => bars.reduce((sum, bar) => sum + bar.count, 0);
  const grid = make("div.lanes");
  for (const { worker, rows } of lanes) {
    const height = Math.max(1, rows.length), bars = rows.flatMap((row, y) => row.map(bar => [bar, y]));
    const lane = make(bars.length > 150 * height ? "svg.dense" : "svg", { viewBox: `0 0 100 ${height}`, height: Math.min(48, 12 + 8 * height),
      preserveAspectRatio: "none", role: "img", "aria-label": `${worker}: ${plural(attempts(rows.flat()), "attempt")}` });
    const isNotable = ([bar]) => taskKind(bar) !== "finished"; // drawn last, so that no other hides it
    for (const [bar, y] of bars.sort((a, b) => isNotable(a) - isNotable(b))) {
      const width = Math.max(isNotable([bar]) ? .4 : .15, (bar.end_s - bar.start_s) / span * 100);
      lane.append(make(`rect.${taskKind(bar)}.${colourOf(bar.stage)}`, { x: Math.min(100 - width, (bar.start_s - begin) / span * 100), width, y, height: 1 },
        make("title", {}, `${bar.name}${bar.is_retry ? " (retry)" : ""}: ${bar.is_lost ? "lost" : bar.state}, ${duration(bar.end_s - bar.start_s)}`)));
    }
    grid.append(make("span", {}, worker), lane);
  }
  grid.append(make("p.axis", {}, ...[0, .5, 1].map(share => make("span", {}, duration(begin + share * span)))));
  const stages = [...new Set(all.map(bar => bar.stage))].sort((a, b) => a - b).map(stage => swatch(`swatch.${colourOf(stage)}`, `stage ${stage}`));
  const kinds = TASK_KINDS.map(kind => [kind, attempts(all.filter(bar => taskKind(bar) === kind))]).filter(([, number]) => number)
    .map(([kind, number]) => swatch(`swatch.${kind}`, `${kind}: ${count(number)}`));
  return [make("h2", {}, "Tasks"), grid, make("p.legend", {}, ...stages, ...kinds)];
}
