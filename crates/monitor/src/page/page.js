// Draws what /status.json says, again and again. Names come from people: they are only ever set as text.
"use strict";

const EVERY_MS = 3000;
const at = (id) => document.getElementById(id);

const rebootAdvice = (images) => (images ? `may be rebooted after its guests have moved: ${images.join(", ")}` : "may be rebooted now");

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
  return element("span", text, text === "unknown" ? "warning" : good ? "good" : "problem");
}

function duration(seconds) {
  const parts = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const first = parts.findIndex(([size]) => seconds >= size);
  if (first < 0) return "0 s";
  const [[size, unit], [nextSize, nextUnit] = [1, ""]] = parts.slice(first);
  const rest = Math.floor((seconds % size) / nextSize);
  return `${Math.floor(seconds / size)} ${unit}${rest > 0 ? ` ${rest} ${nextUnit}` : ""}`;
}

function shape(name, attributes, text) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  if (text !== undefined) made.textContent = text;
  return made;
}

// The top of an axis is 1, 2 or 5 times a power of ten, in the largest of the units that the values reach.
function axis(most, units) {
  const [size, unit] = units.findLast(([size]) => most >= size) ?? units[0];
  const scaled = Math.max(1, most / size), power = 10 ** Math.floor(Math.log10(scaled));
  const top = [1, 2, 5, 10].map((step) => step * power).find((top) => top >= scaled);
  return { top: top * size, label: (share) => `${(top * share).toLocaleString("en")}${unit}` };
}

function chart(id, points, reads, writes, units) {
  const svg = at(id), { width, height } = svg.getBoundingClientRect();
  const [left, right, top, bottom] = [64, width - 1, 8, height - 20];
  const scale = axis(Math.max(0, ...points.map(reads), ...points.map(writes)), units);
  const last = points[points.length - 1]?.at ?? Date.now() / 1000, first = Math.min(points[0]?.at ?? last, last - 60);
  const x = (seconds) => left + ((seconds - first) / (last - first)) * (right - left);
  const y = (share) => bottom - share * (bottom - top);
  const clock = (seconds) => moment(seconds).slice(11, last - first < 600 ? 19 : 16);
  svg.replaceChildren(
    ...[0, 0.5, 1].flatMap((share) => [
      shape("line", { x1: left, x2: right, y1: y(share), y2: y(share) }),
      shape("text", { x: left - 6, y: y(share) + 4, "text-anchor": "end" }, scale.label(share)),
    ]),
    ...[[first, "start"], [(first + last) / 2, "middle"], [last, "end"]].flatMap(([seconds, anchor]) => [
      shape("line", { x1: x(seconds), x2: x(seconds), y1: bottom, y2: bottom + 4 }),
      shape("text", { x: x(seconds), y: height - 4, "text-anchor": anchor }, clock(seconds)),
    ]),
    ...[[reads, "reads"], [writes, "writes"]].map(([value, className]) => shape("polyline", {
      class: className,
      points: points.map((p) => `${x(p.at).toFixed(1)},${y(value(p) / scale.top).toFixed(1)}`).join(" "),
    })),
  );
}

function draw(seen) {
  const said = at("state");
  said.textContent = seen.silence ? "does not answer" : seen.healthy ? "healthy" : seen.in_maintenance ? "in maintenance" : "NOT healthy";
  said.className = seen.healthy ? "good" : seen.in_maintenance ? "warning" : "problem";
  // The charts need their width.
  at("main").hidden = false;
  const none = (text) => (seen.known ? text : "unknown");
  document.title = `Weft: ${said.textContent}`;
  at("findings").replaceChildren(...seen.findings.map((finding) => {
    const line = element("p", `${finding.what} `, finding.severity);
    line.append(element("small", `since ${moment(finding.since)}`));
    return line;
  }), ...seen.deliveries.filter((d) => d.failure).map((d) => element("p", `the ${d.receiver} did not accept an alarm: ${d.failure}`, "problem")));
  const points = seen.points, now = seen.silence ? undefined : points[points.length - 1];
  for (const id of ["requests", "bytes", "times"]) at(id).textContent = "unknown";
  chart("requests-chart", points, (p) => p.reads, (p) => p.writes, [[1, "/s"]]);
  chart("bytes-chart", points, (p) => p.read_bytes, (p) => p.written_bytes, [[2 ** 10, " KiB/s"], [2 ** 20, " MiB/s"], [2 ** 30, " GiB/s"]]);
  chart("times-chart", points, (p) => p.read_ms, (p) => p.write_ms, [[1, " ms"], [1000, " s"]]);
  if (now) {
    at("requests").textContent = `${number(now.reads)} / ${number(now.writes)}`;
    at("bytes").textContent = `${bytes(now.read_bytes)}/s / ${bytes(now.written_bytes)}/s`;
    at("times").textContent = `${ms(now.read_ms)} / ${ms(now.write_ms)}`;
    const minutes = Math.round((now.at - points[0].at) / 60);
    at("span").textContent = minutes > 1 ? `of the last ${minutes} minutes` : "of the last minute";
  }
  table("nodes", seen.nodes, [
    ["node", (n) => n.name],
    ["state", (n) => (n.in_maintenance ? element("span", `${n.state}, in maintenance`, "warning") : state(n.state, n.state === "up"))],
    ["role", (n) => (n.leads ? "metadata leader" : n.votes ? "voter" : "")],
    ["reboot", (n) => (seen.may_reboot.includes(n.name) ? rebootAdvice(seen.guests_on_nodes?.[n.name]) : seen.known && n.state !== "up" ? "" : none("would stop writes"))],
    ["memory", (n) => bytes(n.memory_bytes), "number"],
    ["address", (n) => n.address],
  ], "no nodes");
  table("disks", seen.disks, [
    ["node", (d) => d.node],
    ["path", (d) => d.path],
    ["class", (d) => `${d.class ?? "unknown"}${d.encrypted ? ", encrypted" : ""}`],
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
  table("classes", seen.classes, [
    ["class", (c) => c.class],
    ["disks", (c) => String(c.disks), "number"],
    ["free, for all replicas", (c) => `${bytes(c.free_bytes)} of ${bytes(c.total_bytes)}`, "number"],
  ], none("no disks"));
  table("volumes", seen.volumes, [
    ["volume", (v) => v.name],
    ["state", (v) => state(v.state, v.state === "healthy")],
    ["replicas", (v) => String(v.replicas), "number"],
    ["class", (v) => `${v.class}${v.encrypted ? ", encrypted" : ""}`],
    ["quota", (v) => (v.quota ? `${bytes(v.quota.used_bytes)} of ${bytes(v.quota.limit_bytes)}` : ""), "number"],
    ["groups in sync", (v) => none(`${v.in_sync} of ${v.groups}`), "number"],
  ], none("no volumes yet"));
  table("schedules", seen.schedules, [
    ["of", (s) => s.of],
    ["every", (s) => duration(s.every_seconds)],
    ["keep", (s) => s.keep],
    ["snapshots", (s) => String(s.snapshots), "number"],
    ["newest", (s) => (s.newest_seconds === null ? "none yet" : moment(s.newest_seconds))],
    ["state", (s) => state(s.trouble ? "late or failing" : "ok", !s.trouble)],
  ], none("no schedules"));
  table("replications", seen.replications, [
    ["of", (r) => r.of],
    ["this side", (r) => r.role],
    ["every", (r) => duration(r.every_seconds)],
    ["lag", (r) => (r.lag_seconds === null ? "no copy yet" : duration(r.lag_seconds)), "number"],
    ["state", (r) => state(r.trouble ? "late or failing" : "ok", !r.trouble)],
  ], none("no replications"));
  table("vms", seen.vms, [
    ["vm", (v) => v.name],
    ["volume", (v) => v.volume],
    ["host", (v) => v.host || "none"],
    ["standbys", (v) => v.standbys.join(", ") || (v.state === "stopped" ? "none" : state("none", false))],
    ["state", (v) => state(v.state, !["down", "failed", "unknown"].includes(v.state))],
  ], none("no protected VMs"));
  table("services", seen.services, [
    ["service", (s) => s.name],
    ["protocol", (s) => s.protocol],
    ["volume", (s) => s.volume],
    ["addresses", (s) => s.addresses.join(", ") || "Unix socket"],
    ["owner", (s) => s.owner || "none"],
    ["standbys", (s) => s.standbys.join(", ") || "none"],
    ["clients", (s) => String(s.connected_clients ?? "unknown")],
    ["state", (s) => {
      const word = !s.owner ? "down" : s.troubles.length ? "in part" : s.warnings.length ? "failover at risk" : "ok";
      return state(word, word === "ok");
    }],
  ], none("no services"));
  table("backups", seen.backups, [
    ["of", (b) => b.of],
    ["repository", (b) => b.repository],
    ["every", (b) => (b.every_seconds === null ? "by hand" : duration(b.every_seconds))],
    ["age", (b) => (b.age_seconds === null ? "none yet" : duration(b.age_seconds)), "number"],
    ["verified", (b) => (b.verified_age_seconds === null ? "not yet" : duration(b.verified_age_seconds)), "number"],
    ["state", (b) => state(b.trouble ? "late or failing" : "ok", !b.trouble)],
  ], none("no backups"));
  at("snapshot-count").textContent = seen.snapshot_count > seen.snapshots.length ? `the newest ${seen.snapshots.length} of ${seen.snapshot_count}` : "";
  table("snapshots", seen.snapshots, [
    ["snapshot", (s) => s.name],
    ["of", (s) => s.of],
    ["taken", (s) => moment(s.taken_seconds)],
    ["size of files", (s) => bytes(s.size_bytes), "number"],
  ], none("no snapshots"));
  table("busy", seen.busy, [
    ["image", (b) => `${b.volume}/${b.path}`],
    ["host", (b) => b.host],
    ["reads/s", (b) => number(b.reads_per_second), "number"],
    ["writes/s", (b) => number(b.writes_per_second), "number"],
    ["read", (b) => `${bytes(b.read_bytes_per_second)}/s`, "number"],
    ["written", (b) => `${bytes(b.written_bytes_per_second)}/s`, "number"],
    ["write latency", (b) => ms(b.write_ms), "number"],
    ["limit", (b) => [b.limits?.iops && `${b.limits.iops} IOPS`, b.limits?.bytes_per_second && `${bytes(b.limits.bytes_per_second)}/s`].filter(Boolean).join(", ")],
  ], none("no program reads or writes now"));
  table("mounts", seen.mounts, [
    ["host", (m) => m.host],
    ["mountpoint", (m) => m.mount_point],
    ["volume", (m) => m.volume],
    ["state", (m) => state(m.state, m.state === "up")],
  ], none("no mounts"));
  table("work", seen.work.filter((w) => !/^(idle|none|rests)/.test(w.state)), [
    ["node", (w) => w.node],
    ["work", (w) => w.work],
    ["state", (w) => w.state],
    ["done", (w) => (w.percent === null ? "" : `${w.percent} %`), "number"],
  ], none("nothing to do now"));
  table("events", seen.events, [
    ["time", (e) => moment(e.at)],
    ["node", (e) => e.node],
    ["what", (e) => element("span", e.what, e.severity)],
  ], none("no events"));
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
    at("main").hidden = true;
  }
  setTimeout(look, EVERY_MS);
}

look();
