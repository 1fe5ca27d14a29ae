// What each section shows. `seen` is /status.json, `listing` is /images.json and `day` is /history.json; the last two may be absent.

// A list of images that is overdue for so long no longer says where they run.
const LISTING_STALE_SECONDS = 60;
// As in the health rules.
const [FILLING_PERCENT, NEARLY_FULL_PERCENT] = [85, 95];

// Only a leader knows most lists, and it does not show them to a client.
const knowsAll = (seen) => seen.known && !seen.client_identity;
const none = (seen, text, unreadVolumes = []) => (knowsAll(seen) && unreadVolumes.length === 0 ? text : "unknown");
const isCurrent = (listing, seen) => isKnown(listing?.read_at) && seen.known && !listing.failure && seen.now - listing.due_at <= LISTING_STALE_SECONDS;

function fullWhen(forecast) {
  if (!forecast) return unknown();
  if (forecast.trend === "full") return span("now", "problem");
  if (forecast.trend === "too_little_history") return span("too little history", "quiet");
  if (forecast.trend === "not_filling") return span("not filling", "quiet");
  const hours = forecast.full_in_hours, days = Math.round(hours / 24);
  if (hours < 48) return span(hours < 1 ? "within an hour" : `in about ${counted(hours, "hour")}`, "problem");
  return days > 365 ? span("in over a year") : span(`in about ${days} days`, days <= 14 ? "warning" : "");
}

const fullKey = (forecast) => ({ full: -1, filling: forecast?.full_in_hours, not_filling: Infinity })[forecast?.trend];

function meter(used, total) {
  const percent = total > 0 ? Math.floor((used / total) * 100) : 100;
  const bar = element("progress", percent >= NEARLY_FULL_PERCENT ? "problem" : percent >= FILLING_PERCENT ? "warning" : "");
  [bar.max, bar.value] = [100, percent];
  return element("span", "", bar, `${percent} %`);
}

const fits = ({ at_most, fits_bytes }) => `${at_most ? "at most " : ""}${bytes(fits_bytes)}`;

function volumeColumns(seen) {
  const limit = ({ limited_by, first_full_disk, disks_fit_bytes }) => {
    if (limited_by === "quota") return withDetail("its quota", `its disks take ${bytes(disks_fit_bytes)}`);
    const disk = seen.disks.find((disk) => disk.id === first_full_disk);
    return withDetail(`disk ${first_full_disk}`, disk && `${disk.path ? `${disk.path} ` : ""}on ${disk.node}`);
  };
  return [
    textColumn("volume", (v) => v.name),
    textColumn("state", (v) => state(v.state, v.state === "healthy")),
    numberColumn("still fits", (v) => v.capacity?.fits_bytes, (v) => (v.capacity ? fits(v.capacity) : unknown())),
    textColumn("limited by", (v) => (v.capacity ? limit(v.capacity) : "")),
    column("full", (v) => fullWhen(v.capacity?.forecast), (v) => fullKey(v.capacity?.forecast)),
  ];
}

function tile(address, title, figure, detail, severity) {
  const link = element("a", "", span(title, "quiet"), element("b", figure === "unknown" ? "warning" : severity, figure), element("small", "", detail));
  link.setAttribute("href", address);
  return link;
}

function imageTiles(seen, listing) {
  // The monitor reads the images only after somebody has asked for them.
  const absent = seen.known && !listing?.failure && !isKnown(listing?.read_at) ? "reading" : "unknown";
  if (!isCurrent(listing, seen)) return [tile("#images", "Images", absent, ""), tile("#images", "In a backup", absent, "")];
  const { images } = listing, count = (is) => images.filter(is).length, least = listing.incomplete_volumes.length > 0 ? "at least " : "";
  const running = count((i) => i.usage?.hosts.length > 0), unread = count((i) => i.backup.state === "unknown");
  const size = `${bytes(images.reduce((sum, image) => sum + image.size_bytes, 0))} in size`;
  const snapshots = `${count((i) => i.snapshot.state === "held")} in a snapshot`;
  return [
    tile("#images", "Images", `${least}${images.length}`, images.every((i) => i.usage) ? `${size}, ${running} with a guest` : size),
    tile("#images?images=last-backup", "In a backup", `${count((i) => i.backup.state === "held")} of ${images.length}${least && " listed"}`, unread ? `unknown for ${unread}` : snapshots),
  ];
}

const isDown = (vm) => ["down", "failed", "paused", "crashed"].includes(vm.state);

function vmTiles({ vms }) {
  if (vms.length === 0) return [];
  const wanted = vms.filter((vm) => vm.state !== "stopped"), count = (is) => wanted.filter(is).length;
  const running = count((vm) => ["running", "migrating", "stopping"].includes(vm.state)), down = count(isDown), alone = count((vm) => vm.standbys.length === 0);
  const detail = down ? `${down} down` : alone ? `${alone} without a standby` : wanted.length ? "each has a standby" : "all stopped";
  const stopped = wanted.length > 0 && wanted.length < vms.length ? `, ${vms.length - wanted.length} stopped` : "";
  return [tile("#vms", "Protected VMs", `${running} of ${wanted.length} running`, detail + stopped, down ? "problem" : alone || running < wanted.length ? "warning" : "")];
}

function drawOverview(seen, listing) {
  const findings = [...seen.findings].sort((a, b) => (b.severity === "problem") - (a.severity === "problem"));
  show(
    at("findings"),
    ...findings.map((finding) => notice(finding.severity, element("b", "", `${finding.severity} `), sentence(`${finding.what} `), element("small", "", `since ${moment(finding.since)}`))),
    ...seen.deliveries.filter((d) => d.failure).map((d) => notice("problem", `the ${d.receiver} did not accept an alarm: ${d.failure}`)),
  );
  const away = seen.nodes.filter((n) => n.state !== "up"), leader = seen.nodes.find((n) => n.leads);
  const bad = seen.disks.filter((d) => d.replace).length, silent = seen.disks.filter((d) => !d.replace && !isKnown(d.free_bytes)).length;
  const disks = bad ? `${bad} to replace` : none(seen, `${seen.disks.length - silent} of ${seen.disks.length} in use`);
  const nodes = element("span", "", ...(away.length ? away.flatMap((n, i) => [i ? ", " : "", span(n.name), ` ${n.state}`]) : leader ? [span(leader.name), " leads"] : []));
  show(
    at("tiles"),
    tile("#nodes", "Nodes", seen.silence ? "unknown" : `${seen.nodes.length - away.length} of ${seen.nodes.length} up`, seen.silence ? "" : nodes, away.length ? "problem" : ""),
    tile("#disks", "Disks", disks, !knowsAll(seen) ? "" : silent ? `no report from ${silent}` : bad ? `of ${seen.disks.length}` : "none to replace", bad ? "problem" : silent ? "warning" : ""),
    ...vmTiles(seen),
    ...imageTiles(seen, listing),
  );
  const points = seen.points.filter((point) => point.at >= seen.now - 3600), latest = points.at(-1);
  const range = { first: Math.min(points[0]?.at ?? seen.now, seen.now - 60), last: seen.now, gap: 30 };
  loadCharts("hour-charts", points, range, !seen.silence && latest?.at === seen.seen_at ? latest : null);
  table("space", seen.volumes, volumeColumns(seen), seen.known ? "no volumes yet" : "unknown");
}

function runsOn(usage) {
  if (!usage) return unknown();
  const { hosts, host_is_silent, readers, service } = usage;
  if (hosts.length > 0) return span(`${hosts.join(", ")}${host_is_silent ? " (silent)" : ""}`, host_is_silent ? "warning" : "");
  if (service) return `service ${service}`;
  return readers.length > 0 ? `open on ${readers.join(", ")}` : span("no guest", "quiet");
}

function heldColumn(name, field, absent, now) {
  const cell = ({ [field]: held }) => {
    if (held.state === "unknown") return unknown();
    if (held.state === "none") return span(absent, "quiet");
    const doubt = held.state === "earlier_file" ? "of an earlier file with this name" : held.doubtful && "may lack data";
    const made = withDetail(span(ago(held.taken_seconds, now), doubt ? "warning" : ""), doubt);
    made.title = `${held.name}, taken ${moment(held.taken_seconds)}`;
    return made;
  };
  // The least protected come first.
  return column(name, cell, ({ [field]: held }) => ({ held: held.taken_seconds, earlier_file: -1, none: -2 })[held.state]);
}

function drawImages(seen, listing) {
  const isRead = isKnown(listing?.read_at), isFresh = isCurrent(listing, seen);
  const why = listing?.failure ?? (seen.known ? null : "the cluster has no leader, or does not answer");
  at("images-age").textContent = isRead ? `${listing.images.length}, read ${ago(listing.read_at, seen.now)}` : "";
  show(at("images-notices"), ...[
    isRead && !isFresh && `This list is from ${moment(listing.read_at)}. ${why ? `It cannot be read again: ${why}.` : "It is being read again."}`,
    !isRead && why && `The images cannot be read: ${why}.`,
    ...(listing?.incomplete_volumes ?? []).map((name) => `Volume ${name} has more files or directories than are listed here. "weft image list" shows all.`),
  ].filter(Boolean).map((text) => notice("warning", text)));
  const vmOf = new Map(seen.vms.flatMap((vm) => vm.disks.map((disk) => [`${vm.volume}/${disk}`, vm.name])));
  table("images", listing?.images ?? [], [
    textColumn("image", (i) => `${i.volume}/${i.path}`),
    numberColumn("size", (i) => i.size_bytes, (i) => bytes(i.size_bytes)),
    ...(vmOf.size > 0 ? [textColumn("vm", (i) => vmOf.get(`${i.volume}/${i.path}`) ?? "")] : []),
    textColumn("runs on", (i) => runsOn(isFresh ? i.usage : null)),
    heldColumn("last snapshot", "snapshot", "no snapshot", seen.now),
    heldColumn("last backup", "backup", "no backup", seen.now),
    column("modified", (i) => moment(i.modified_seconds).replace(/:\d\d$/, ""), (i) => i.modified_seconds),
  ], isFresh ? "no images yet" : why ? "unknown" : "reading the images", "image");
}

function drawVolumes(seen) {
  table("volumes", seen.volumes, [
    ...volumeColumns(seen),
    numberColumn("quota", (v) => v.quota?.limit_bytes, (v) => (v.quota && seen.known ? `${bytes(v.quota.used_bytes)} of ${bytes(v.quota.limit_bytes)}` : none(seen, ""))),
    numberColumn("replicas", (v) => v.replicas, (v) => v.replicas),
    textColumn("class", (v) => `${v.class}${v.encrypted ? ", encrypted" : ""}`),
    numberColumn("groups in sync", (v) => v.in_sync / v.groups, (v) => (seen.known ? `${v.in_sync} of ${v.groups}` : unknown())),
    numberColumn("trash", (v) => v.trash?.size_bytes, ({ trash }) => (trash?.keep_seconds ? withDetail(bytes(trash.size_bytes), `${counted(trash.files, "file")}, for ${duration(trash.keep_seconds)}`) : trash ? "off" : "-")),
  ], seen.known ? "no volumes yet" : "unknown");
  table("classes", knowsAll(seen) ? seen.classes : [], [
    column("class", (c) => c.class),
    numberColumn("disks", (c) => c.disks, (c) => c.disks),
    column("used", (c) => meter(c.total_bytes - c.free_bytes, c.total_bytes), (c) => 1 - c.free_bytes / c.total_bytes),
    numberColumn("free, for all replicas", (c) => c.free_bytes, (c) => `${bytes(c.free_bytes)} of ${bytes(c.total_bytes)}`),
  ], none(seen, "no disks"));
}

const REPLACEMENT_ADVICE = {
  failed: ["has failed", "Mount"],
  missing: ["is missing or unreadable", "If it is only not mounted, mount it and restart the node. If it is dead, mount"],
  hanging: ["hangs, or did lately", "Check it with dmesg and smartctl -a. If it is failing, mount"],
  slow: ["is slow", "Check it with dmesg and smartctl -a. If it is failing, mount"],
};

function replacement({ id, node, path, replace: { reason, node_is_up, command } }) {
  const [what, first] = REPLACEMENT_ADVICE[reason];
  const journal = command.includes("--journal") ? " and a directory on the journal's device as DIR" : "";
  return notice(
    reason === "slow" ? "warning" : "problem",
    element("b", "", `Disk ${id}${path && ` (${path})`} of ${node} ${what}`),
    !node_is_up && element("p", "", `${node} is down: start it first.`),
    element("p", "", `${first} a new file system on ${node}, and run this with an empty directory on it as PATH${journal}:`),
    element("code", "", command),
  );
}

function diskState(disk, seen) {
  if (disk.state !== "active") return state(disk.state, false);
  if (disk.replace) return span(disk.replace.reason, "warning");
  if (seen.nodes.some((node) => node.name === disk.node && node.state === "down")) return span("node down", "problem");
  return disk.drained ? span("drained", "warning") : state("active", true);
}

function drawDisks(seen) {
  show(at("replacements"), ...seen.disks.filter((disk) => disk.replace).map(replacement));
  const reports = (d) => isKnown(d.free_bytes) && d.state === "active";
  table("disks", seen.disks, [
    column("disk", (d) => d.id),
    textColumn("node", (d) => d.node),
    textColumn("path", (d) => d.path),
    column("class", (d) => `${d.class ?? "unknown"}${d.encrypted ? ", encrypted" : ""}${d.layers ? ` on ${d.layers}` : ""}`),
    column("state", (d) => diskState(d, seen)),
    column("used", (d) => (reports(d) ? meter(d.total_bytes - d.free_bytes, d.total_bytes) : "-"), (d) => (reports(d) ? 1 - d.free_bytes / d.total_bytes : null)),
    numberColumn("free", (d) => (reports(d) ? d.free_bytes : null), (d) => (reports(d) ? `${bytes(d.free_bytes)} of ${bytes(d.total_bytes)}` : "-")),
    column("full", (d) => (d.forecast ? fullWhen(d.forecast) : "-"), (d) => fullKey(d.forecast)),
  ], seen.known ? "no disks" : "unknown");
}

function rebootAdvice(node, seen) {
  if (!seen.may_reboot.includes(node.name)) return seen.known && node.state !== "up" ? "" : none(seen, "would stop writes");
  const images = seen.guests_on_nodes?.[node.name];
  return images ? withDetail("may be rebooted after its guests have moved:", images.join(", ")) : "may be rebooted now";
}

function drawNodes(seen) {
  table("nodes", seen.nodes, [
    textColumn("node", (n) => n.name),
    column("state", (n) => (n.in_maintenance ? span(`${n.state}, in maintenance`, "warning") : state(n.state, n.state === "up"))),
    column("role", (n) => (n.leads ? "metadata leader" : n.votes ? "voter" : "")),
    textColumn("reboot", (n) => rebootAdvice(n, seen)),
    numberColumn("memory", (n) => n.memory_bytes, (n) => bytes(n.memory_bytes)),
    column("address", (n) => n.address),
    textColumn("release", (n) => n.release ?? "-"),
  ], "unknown");
  table("work", seen.work.filter((w) => !/^(idle|none|rests)/.test(w.state)), [
    textColumn("node", (w) => w.node),
    column("work", (w) => w.work),
    textColumn("state", (w) => w.state),
    numberColumn("done", (w) => w.percent, (w) => (isKnown(w.percent) ? `${w.percent} %` : "")),
  ], none(seen, "nothing to do now"));
}

function drawVms(seen) {
  const why = (v) => v.held_back ?? v.obstacles.join("; ");
  table("vms", seen.vms, [
    textColumn("vm", (v) => v.name),
    column("state", (v) => (v.state === "stopped" ? span(v.state, "quiet") : state(v.state, !isDown(v)))),
    textColumn("volume", (v) => v.volume),
    textColumn("host", (v) => v.host || "none"),
    textColumn("standbys", (v) => withDetail(v.standbys.join(", ") || (v.state === "stopped" ? "none" : state("none", false)), why(v) && sentence(why(v)))),
    textColumn("disks", (v) => v.disks.join(", ")),
    textColumn("migration", (v) => (v.unmovable ? withDetail(span("not possible", "warning"), sentence(v.unmovable)) : "")),
  ], none(seen, "no protected VMs"), "vm");
}

function drawHosts(seen) {
  table("busy", seen.busy, [
    textColumn("image", (b) => `${b.volume}/${b.path}`),
    textColumn("host", (b) => b.host),
    numberColumn("reads/s", (b) => b.reads_per_second, (b) => number(b.reads_per_second)),
    numberColumn("writes/s", (b) => b.writes_per_second, (b) => number(b.writes_per_second)),
    numberColumn("read", (b) => b.read_bytes_per_second, (b) => `${bytes(b.read_bytes_per_second)}/s`),
    numberColumn("written", (b) => b.written_bytes_per_second, (b) => `${bytes(b.written_bytes_per_second)}/s`),
    numberColumn("write latency", (b) => b.write_ms, (b) => ms(b.write_ms)),
    column("limit", (b) => [b.limits?.iops && `${b.limits.iops} IOPS`, b.limits?.bytes_per_second && `${bytes(b.limits.bytes_per_second)}/s`].filter(Boolean).join(", ")),
  ], none(seen, "no reads or writes were completed lately"));
  table("mounts", seen.mounts, [
    textColumn("host", (m) => m.host),
    textColumn("mountpoint", (m) => m.mount_point),
    textColumn("volume", (m) => m.volume),
    column("state", (m) => state(m.state, m.state === "up")),
  ], none(seen, "no mounts"), "host");
  table("services", seen.services, [
    textColumn("service", (s) => s.name),
    column("protocol", (s) => s.protocol),
    textColumn("volume", (s) => s.volume),
    textColumn("addresses", (s) => s.addresses.join(", ") || "Unix socket"),
    textColumn("owner", (s) => s.owner || "none"),
    textColumn("standbys", (s) => s.standbys.join(", ") || "none"),
    numberColumn("clients", (s) => s.connected_clients, (s) => s.connected_clients ?? unknown()),
    column("state", (s) => {
      const word = !s.owner ? "down" : s.troubles.length ? "in part" : s.warnings.length ? "failover at risk" : "ok";
      return state(word, word === "ok");
    }),
  ], none(seen, "no services", seen.services_unknown));
}

function drawBackups(seen) {
  const nothing = (text) => none(seen, text, seen.backups_unknown), of = textColumn("of", (row) => row.of);
  const trouble = textColumn("state", (row) => (row.trouble ? withDetail(state("late or failing", false), sentence(row.trouble)) : state("ok", true)));
  const time = (name, field, absent) => numberColumn(name, (row) => row[field] ?? Infinity, (row) => (isKnown(row[field]) ? duration(row[field]) : absent));
  table("backups", seen.backups, [
    of,
    textColumn("repository", (b) => b.repository),
    time("every", "every_seconds", "by hand"),
    time("age", "age_seconds", "none yet"),
    time("verified", "verified_age_seconds", "not yet"),
    trouble,
  ], nothing("no backups"));
  table("replications", seen.replications, [
    of,
    column("this side", (r) => r.role),
    time("every", "every_seconds"),
    time("lag", "lag_seconds", "no copy yet"),
    trouble,
  ], nothing("no replications"));
  table("schedules", seen.schedules, [
    of,
    time("every", "every_seconds"),
    column("keep", (s) => s.keep),
    numberColumn("snapshots", (s) => s.snapshots, (s) => s.snapshots),
    column("newest", (s) => (isKnown(s.newest_seconds) ? moment(s.newest_seconds) : "none yet"), (s) => s.newest_seconds ?? 0),
    trouble,
  ], nothing("no schedules"));
  at("snapshot-count").textContent = seen.snapshot_count > seen.snapshots.length ? `the newest ${seen.snapshots.length} of ${seen.snapshot_count}` : "";
  table("snapshots", seen.snapshots, [
    textColumn("snapshot", (s) => s.name),
    of,
    column("taken", (s) => moment(s.taken_seconds), (s) => s.taken_seconds),
    numberColumn("size of files", (s) => s.size_bytes, (s) => bytes(s.size_bytes)),
  ], nothing("no snapshots"));
}

function drawHistory(seen, day) {
  if (!day) return;
  const range = { first: seen.now - 86400, last: seen.now };
  const shaded = day.load.filter((slot) => slot.had_problem).map((slot) => [slot.at, slot.at + day.slot_seconds]);
  const points = day.load.filter((slot) => slot.measured_seconds > 0).map((slot) => ({ ...slot, at: slot.at + day.slot_seconds / 2 }));
  loadCharts("day-charts", points, { ...range, gap: day.slot_seconds, shaded });
  charts("space-charts", day.volumes.map(({ name, fits_bytes }) => {
    const capacity = seen.volumes.find((volume) => volume.name === name)?.capacity;
    const figures = [element("b", "", capacity ? fits(capacity) : unknown())];
    return { title: name, figures, lines: [["reads", fits_bytes]], units: BYTE_UNITS, ...range, gap: 1500 };
  }));
}

function drawEvents(seen) {
  table("events", seen.events, [
    column("time", (e) => moment(e.at), (e) => e.at),
    column("node", (e) => (e.node === "?" ? "" : e.node)),
    textColumn("what", (e) => sentence(e.what, e.severity)),
  ], none(seen, "no events"));
}

