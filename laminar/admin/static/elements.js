"use strict";
const SVG = "http://www.w3.org/2000/svg";
const at = id => document.getElementById(id);

// What others have named is text here, never markup.
function make(tag, attributes = {}, ...inner) {
  const [name, ...classes] = tag.split(".");
  const drawn = ["svg", "g", "path", "rect", "line", "circle", "text", "defs", "marker", "title"].includes(name);
  const element = drawn ? document.createElementNS(SVG, name) : document.createElement(name);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...inner);
  return element;
}

const table = (names, rows) => make("table", {},
  make("thead", {}, make("tr", {}, ...names.map(name => make("th", { scope: "col" }, name)))), make("tbody", {}, ...rows));

const arrowTip = id => make("defs", {}, make("marker", { id, viewBox: "0 0 8 8", refX: 7, refY: 4, markerWidth: 9, markerHeight: 9,
  markerUnits: "userSpaceOnUse", orient: "auto" }, make("path", { d: "M0,0 L8,4 L0,8 Z" })));

// -- numbers as people read them ------------------------------------------------------------
const count = number => Math.round(number).toLocaleString("en-US");
const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
const percent = share => Math.round(share * 100) + "%";
function short(number, unit) {
  const [step, names] = unit === "bytes" ? [1024, ["bytes", "KiB", "MiB", "GiB", "TiB"]] : [1000, ["", "k", "M", "G"]];
  let power = 0;
  while (number >= step && power < names.length - 1) { number /= step; power++; }
  return `${power && number < 100 ? number.toFixed(1) : count(number)} ${names[power]}`.trim();
}
const value = figure => figure.unit === "rows" ? count(figure.value) : short(figure.value, "bytes");
function duration(seconds) {
  if (seconds > 0 && seconds < .095) return `${Math.max(1, Math.round(seconds * 1000))} ms`;
  if (seconds < 60) return seconds.toFixed(seconds < 10 ? 1 : 0) + " s";
  const [days, hours, minutes, rest] = [seconds / 86400, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60].map(Math.floor);
  const two = number => String(number).padStart(2, "0");
  if (days) return `${days} d ${hours} h`;
  return hours ? `${hours}:${two(minutes)}:${two(rest)}` : `${minutes}:${two(rest)}`;
}
