// Numbers, times and elements as the page shows them. Names come from people: they only ever become text nodes.
"use strict";

const at = (id) => document.getElementById(id);
const isKnown = (value) => value !== null && value !== undefined;

// A child is an element or a text. Those that are absent or false are left out.
function element(name, className, ...children) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...children.filter((child) => isKnown(child) && child !== false));
  return made;
}

const span = (text, className) => element("span", className, text);
// The commands in a message stand between backticks.
const sentence = (text, className) => element("span", className, ...text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? element("code", "inline", part) : part)));
const unknown = () => span("unknown", "warning");
const state = (text, good) => (text === "unknown" ? unknown() : span(text, good ? "good" : "problem"));
const withDetail = (main, detail) => element("span", "", main, detail ? element("small", "", " ", detail) : null);
const notice = (severity, ...children) => element("div", `notice ${severity}`, ...children);

// Changes only what differs, so that a refresh keeps the scroll position, the focus and selected text.
function show(place, ...wanted) {
  const present = [...place.childNodes];
  wanted.forEach((node, index) => {
    const old = present[index];
    if (!old) place.append(node);
    else if (old.isEqualNode(node)) return;
    else if (old.cloneNode(false).isEqualNode(node.cloneNode(false))) show(old, ...node.childNodes);
    else old.replaceWith(node);
  });
  present.slice(wanted.length).forEach((old) => old.remove());
}

function bytes(count) {
  if (!isKnown(count)) return "-";
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  let unit = 0;
  while (count >= 1000 && unit < units.length - 1) { count /= 1024; unit += 1; }
  return `${count >= 100 || unit === 0 ? Math.round(count) : count.toFixed(1)} ${units[unit]}`;
}

const number = (value) => (value >= 100 ? Math.round(value).toLocaleString("en") : value.toFixed(value >= 10 ? 0 : 1));
const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
const ms = (value) => (isKnown(value) ? `${value.toFixed(1)} ms` : "-");
const TIME = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });

// A file's time can be set to any number.
function moment(seconds) {
  const date = new Date(seconds * 1000);
  return Number.isNaN(date.getTime()) ? "out of range" : TIME.format(date);
}

function duration(seconds) {
  const parts = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const first = parts.findIndex(([size]) => seconds >= size);
  if (first < 0) return "0 s";
  const [[size, unit], [nextSize, nextUnit] = [1, ""]] = parts.slice(first);
  const rest = Math.floor((seconds % size) / nextSize);
  return `${Math.floor(seconds / size)} ${unit}${rest > 0 ? ` ${rest} ${nextUnit}` : ""}`;
}

// To the minute, so that 500 rows do not change with every refresh.
function ago(seconds, now) {
  if (seconds > now + 60) return moment(seconds);
  return now - seconds < 60 ? "just now" : `${duration(Math.floor((now - seconds) / 60) * 60)} ago`;
}

