// The panels of a streaming job: its steps, and its checkpoints.

const shares = ({ busy, blocked }) => Object.entries({ busy, blocked }).filter(([, share]) => share !== null);
const stepBox = step => ({ number: step.number, inputs: step.inputs,
  lines: [`${step.number} · ${step.name}`, step.details, shares(step).map(([name, share]) => `${name} ${percent(share)}`).join(" · ")] });

const STEP_COLUMNS = [
  ["rows in", "rows_in", rows => [count(rows)]],
  ["per second", "rows_per_s", rate => [rate && rate < 1 ? rate.toFixed(1) : short(rate, "rows")]],
  ["rows out", "rows_out", rows => [count(rows)]],
  ["busy", "busy", share => withBar(percent(share), share)],
  ["blocked", "blocked", share => withBar(percent(share), share)],
  ["watermark (UTC)", "watermark", time => [time.replace("T", " ").replace("Z", "")]],
  ["lag", "lag_s", seconds => [duration(seconds)]],
];

function showSteps(steps, ended) {
  if (!steps.length) return [];
  const columns = STEP_COLUMNS.filter(([, field]) => steps.some(step => step[field] !== null)), names = columns.map(([name]) => name);
  const rows = steps.map(step => numberedRow(step.number, [step.name, make("small", {}, step.details)], names,
    columns.map(([, field, render]) => step[field] === null ? ["–"] : render(step[field]))));
  return [make("div.wide", {}, table(["step", "", ...names], rows)),
    make("small", {}, `Busy and blocked are the highest share of any worker in ${ended ? "the whole run" : "the last 5 s"}. A blocked step waits for a later one, or for a source that is behind in event time.`)];
}

function showCheckpoints(checkpoints) {
  if (!checkpoints.length) return [];
  const rows = checkpoints.map(({ id, age_s, duration_s, size_bytes }) => make("tr", {}, make("td", {}, String(id)),
    make("td", {}, `${duration(Math.max(0, age_s))} ago`), make("td", { "data-name": "took" }, duration(duration_s)),
    make("td", { "data-name": "state size" }, short(size_bytes, "bytes"))));
  return [table(["checkpoint", "committed", "took", "state size"], rows)];
}
