// Draws what /status.json says, again and again. Names come from people: they are only ever set as text.
"use strict";

const EVERY_MS = 3000;
const at = (id) => document.getElementById(id);

function element(name, text, className) {
  const made = document.createElement(name);
  if (text !== undefined && text !== null) made.textContent = text;
  if (className) made.className = className;
  return made;
}

function bytes(count) {
  if (count === null || count === undefined) return "-";
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (count >= 1000 && unit < units.length - 1) { count /= 1024; unit += 1; }
  return `${count >= 100 || unit === 0 ? Math.round(count) : count.toFixed(1)} ${units[unit]}`;
}

const number = (value) => (value >= 100 ? Math.round(value).toLocaleString("en") : value.toFixed(value >= 10 ? 0 : 1));
const ms = (value) => (value === null || value === undefined ? "-" : `${value.toFixed(1)} ms`);
const moment = (seconds) => new Date(seconds * 1000).toLocaleString("sv");

function hours(count) {
  if (count === null || count === undefined) return "";
  return count < 48 ? `in ${count} hours` : `in ${Math.round(count / 24)} days`;
}

// columns: [heading, value of a row, class]
function table(id, rows, columns, empty) {
  const place = at(id);
  if (rows.length === 0) return place.replaceChildren(element("p", empty, "quiet"));
  const made = element("table"), head = element("thead"), names = element("tr"), body = element("tbody");
  for (const [heading, , className] of columns) names.append(element("th", heading, className));
  head.append(names);
  for (const row of rows) {
    const line = element("tr");
    for (const [heading, value, className] of columns) {
      const shown = value(row), cell = element("td", undefined, className);
      cell.dataset.name = heading;
      if (shown === "") cell.classList.add("blank");
      cell.append(shown instanceof Node ? shown : element("span", shown));
      line.append(cell);
    }
    body.append(line);
  }
  made.append(head, body);
  place.replaceChildren(made);
}

function state(text, good) {
  return element("span", text, good ? "good" : "problem");
}

function chart(id, points, reads, writes) {
  const svg = at(id), width = 300, height = 80;
  const most = Math.max(1e-9, ...points.map(reads), ...points.map(writes));
  const [first, last] = [points[0]?.at ?? 0, points[points.length - 1]?.at ?? 1];
  svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.replaceChildren(...[[reads, "reads"], [writes, "writes"]].map(([value, className]) => {
    const line = document.createElementNS("http://www.w3.org/2000/svg", "polyline");
    const x = (point) => ((point.at - first) / Math.max(1, last - first)) * width;
    line.setAttribute("class", className);
    line.setAttribute("points", points.map((p) => `${x(p).toFixed(1)},${(height - 2 - (value(p) / most) * (height - 6)).toFixed(1)}`).join(" "));
    return line;
  }));
}

function draw(seen) {
  const said = at("state");
  said.textContent = seen.silence ? "does not answer" : seen.healthy ? "healthy" : "NOT healthy";
  said.className = seen.healthy ? "good" : "problem";
  document.title = `Weft: ${said.textContent}`;
  at("findings").replaceChildren(...seen.findings.map((finding) => {
    const line = element("p", `${finding.what} `, finding.severity);
    line.append(element("small", `since ${moment(finding.since)}`));
    return line;
  }));
  const points = seen.points, now = points[points.length - 1];
  chart("requests-chart", points, (p) => p.reads, (p) => p.writes);
  chart("bytes-chart", points, (p) => p.read_bytes, (p) => p.written_bytes);
  chart("times-chart", points, (p) => p.read_ms, (p) => p.write_ms);
  if (now) {
    at("requests").textContent = `${number(now.reads)} / ${number(now.writes)}`;
    at("bytes").textContent = `${bytes(now.read_bytes)} / ${bytes(now.written_bytes)}`;
    at("times").textContent = `${ms(now.read_ms)} / ${ms(now.write_ms)}`;
    const minutes = Math.round((now.at - points[0].at) / 60);
    at("span").textContent = minutes > 1 ? `of the last ${minutes} minutes` : "of the last minute";
  }
  table("nodes", seen.nodes, [
    ["node", (n) => n.name],
    ["state", (n) => state(n.state, n.state === "up")],
    ["role", (n) => (n.leads ? "metadata leader" : n.votes ? "voter" : "")],
    ["reboot", (n) => (seen.may_reboot.includes(n.name) ? "may be rebooted now" : "would stop writes")],
    ["memory", (n) => bytes(n.memory_bytes), "number"],
    ["address", (n) => n.address],
  ], "no nodes");
  table("disks", seen.disks, [
    ["node", (d) => d.node],
    ["path", (d) => d.path],
    ["state", (d) => state(d.state, d.state === "active")],
    ["used", (d) => {
      if (d.free_bytes === null) return "-";
      const used = element("progress");
      used.max = d.total_bytes;
      used.value = d.total_bytes - d.free_bytes;
      return used;
    }],
    ["free", (d) => `${bytes(d.free_bytes)} of ${bytes(d.total_bytes)}`, "number"],
    ["full", (d) => hours(d.full_in_hours)],
  ], "no disks");
  table("volumes", seen.volumes, [
    ["volume", (v) => v.name],
    ["state", (v) => state(v.state, v.state === "healthy")],
    ["replicas", (v) => String(v.replicas), "number"],
    ["groups in sync", (v) => `${v.in_sync} of ${v.groups}`, "number"],
  ], "no volumes yet");
  table("busy", seen.busy, [
    ["image", (b) => `${b.volume}/${b.path}`],
    ["host", (b) => b.host],
    ["reads/s", (b) => number(b.reads_per_second), "number"],
    ["writes/s", (b) => number(b.writes_per_second), "number"],
    ["read", (b) => `${bytes(b.read_bytes_per_second)}/s`, "number"],
    ["written", (b) => `${bytes(b.written_bytes_per_second)}/s`, "number"],
    ["write latency", (b) => ms(b.write_ms), "number"],
  ], "no program reads or writes now");
  table("mounts", seen.mounts, [
    ["host", (m) => m.host],
    ["mountpoint", (m) => m.mount_point],
    ["volume", (m) => m.volume],
    ["state", (m) => state(m.state, m.state === "up")],
  ], "no mounts");
  table("work", seen.work.filter((w) => !/^(idle|none|rests)/.test(w.state)), [
    ["node", (w) => w.node],
    ["work", (w) => w.work],
    ["state", (w) => w.state],
    ["done", (w) => (w.percent === null ? "" : `${w.percent} %`), "number"],
  ], "nothing to do now");
  table("events", seen.events, [
    ["time", (e) => moment(e.at)],
    ["node", (e) => e.node],
    ["what", (e) => element("span", e.what, e.severity)],
  ], "no events");
  at("main").hidden = false;
  // For whoever tests how it looks on a phone.
  document.documentElement.dataset.tooWide = document.documentElement.scrollWidth > document.documentElement.clientWidth;
}

async function look() {
  try {
    const answer = await fetch("status.json", { cache: "no-store" });
    if (!answer.ok) throw new Error(await answer.text());
    draw(await answer.json());
  } catch (error) {
    at("state").textContent = `the monitor does not answer: ${error.message}`;
    at("state").className = "problem";
  }
  setTimeout(look, EVERY_MS);
}

look();
