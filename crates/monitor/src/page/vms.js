// The list of all VMs, and the view of one. `survey` is /vms.json, which may be absent.

// The monitor reads the VMs every ten minutes, and more often while a page shows them.
const SURVEY_STALE_SECONDS = 120;
const ESTIMATES = "Space is for each replica. ~ marks an estimate of the split between a VM and its snapshots, whose sum is counted.";

const chosenVm = () => currentView().settings.get("name") ?? "";
const vmAddress = () => `vms.json?${new URLSearchParams({ vm: chosenVm() })}`;
const command = (text) => element("code", "", text);
const iops = (vm) => vm.io && vm.io.reads_per_second + vm.io.writes_per_second;
const spaceOf = ({ space }, field) => (space ? `${field !== "shared_bytes" && space.snapshots_bytes > 0 ? "~" : ""}${bytes(space[field])}` : "unknown");
const hostOf = (vm) => (vm.hosts ? vm.hosts.join(", ") || "no guest" : "unknown");
const orUnknown = (text) => (text === "unknown" ? unknown() : text);
const newestAge = (jobs) => jobs.map((job) => job.age_seconds).filter(isKnown).sort((a, b) => a - b)[0];

function vmLink(name) {
  const link = element("a", "link", name);
  link.setAttribute("href", `#vm?${new URLSearchParams({ name })}`);
  return link;
}

function surveyNotices(seen, survey) {
  const isOld = isKnown(survey?.read_at) && seen.now - survey.read_at > SURVEY_STALE_SECONDS;
  const texts = [...(isOld ? [`Space and ages are from ${moment(survey.read_at)}`] : []), ...(survey?.troubles ?? [])];
  return texts.map((text) => notice("warning", sentence(`${text}.`)));
}

function drawAllVms(seen, survey) {
  const isRead = isKnown(survey?.read_at);
  at("all-vms-age").textContent = survey?.vms.length ? `${survey.vms.length}. ${ESTIMATES}` : "";
  show(at("all-vms-notices"), ...surveyNotices(seen, survey));
  const space = (name, field) => numberColumn(name, (vm) => vm.space?.[field], (vm) => orUnknown(spaceOf(vm, field)));
  // The least protected come first.
  const copy = (name, jobs, age = (vm) => newestAge(vm[jobs])) => column(name, (vm) => {
    const text = isKnown(age(vm)) ? ago(survey.read_at - age(vm), seen.now) : vm[jobs].length > 0 ? "not yet" : "none";
    return vm[jobs].some((job) => job.trouble) ? withDetail(span(text, "problem"), "late or failing") : span(text, isKnown(age(vm)) ? "" : "quiet");
  }, (vm) => -(age(vm) ?? Infinity));
  table("all-vms", survey?.vms ?? [], [
    textColumn("vm", (vm) => vmLink(vm.vm)),
    textColumn("runs on", (vm) => orUnknown(hostOf(vm))),
    space("own", "own_bytes"),
    space("snapshots", "snapshots_bytes"),
    space("shared", "shared_bytes"),
    numberColumn("IOPS", iops, (vm) => (vm.io ? number(iops(vm)) : unknown())),
    copy("last snapshot", "schedules", (vm) => vm.snapshot_age_seconds),
    copy("last backup", "backups"),
    copy("last replica", "replications"),
    textColumn("standbys", (vm) => (vm.ha ? vm.ha.standbys.join(", ") || state("none", false) : vm.hosts ? span("not protected", "quiet") : unknown())),
  ], survey?.troubles.length ? "unknown" : isRead ? "no VMs yet: a VM is a directory with its disks" : "reading the VMs", "vm");
}

function vmCharts(seen, { day, slot_seconds }) {
  const range = { first: Math.min(day[0]?.[0] ?? seen.now, seen.now - 3600), last: seen.now, gap: slot_seconds };
  const line = (className, value) => [className, day.map((slot) => [slot[0] + slot_seconds / 2, value(slot)]).filter(([, value]) => isKnown(value))];
  const rates = (first) => ["reads", "writes"].map((className, index) => line(className, ([, rates]) => rates?.[first + index]));
  charts("vm-charts", [
    { title: "Requests per second", lines: rates(0), units: [[1, "/s"]], ...range },
    { title: "Throughput", lines: rates(2), units: BYTE_UNITS.map(([size, unit]) => [size, `${unit}/s`]), ...range },
    { title: "Space with its snapshots", lines: [line("space", ([, , space]) => space)], units: BYTE_UNITS, ...range },
  ]);
}

function vmActions(vm, { vm: place, copy, domain, repositories }) {
  const [repository] = Object.values(repositories);
  const start = vm.ha ? "weft ha" : "virsh";
  return [
    ["start", `${start} start ${domain}`],
    ["stop", `${start} ${vm.ha ? "stop" : "shutdown"} ${domain}`],
    ["take a snapshot", `weft snapshot create ${place} NAME`],
    vm.schedules.length === 0 && ["schedule snapshots", `weft schedule set ${place} --every 1h --keep 24h,7d,4w`],
    repository ? ["back up now", `weft backup run ${repository} ${place}`] : ["schedule backups", `weft backup schedule REPOSITORY ${place} --every 1d --keep 14d,8w`],
    repository && ["list its backups", `weft backup list ${repository} ${place}`],
    !vm.ha && ["restart it when its host dies", `weft ha add ${domain} --sync`],
    ["clone", `weft vm clone ${place} ${copy} --links-down`],
    ["delete", `weft vm delete ${place}`],
  ].filter(Boolean);
}

function restorePoints(vm, { restore_points, words }, readAt) {
  const snapshots = restore_points.map(({ name, taken_seconds }) => ({
    name: `snapshot ${name}`,
    at: taken_seconds,
    beside: `weft vm clone ${words.volume}/.snapshots/${name}/${words.path} ${words.copy} --links-down`,
    over: `weft snapshot roll-back ${words.volume} ${name} ${words.path}`,
  }));
  const backups = vm.backups.filter((job) => isKnown(job.age_seconds)).map((job) => {
    const restore = `weft backup restore ${words.repositories[job.repository]} ${words.vm}`;
    return { name: `newest backup in ${job.repository}`, at: readAt - job.age_seconds, beside: `${restore} --to ${words.copy}`, over: restore };
  });
  return [...backups, ...snapshots].sort((a, b) => b.at - a.at);
}

function drawVm(seen, survey) {
  const [vm] = survey?.vms ?? [], detail = survey?.detail;
  at("vm-name").textContent = chosenVm();
  const absent = isKnown(survey?.read_at) ? "There is no such VM, or it is too new." : "Reading the VMs.";
  show(at("vm-notices"), ...surveyNotices(seen, survey), ...(detail ? [] : [element("p", "quiet", absent)]));
  at("vm-found").hidden = !detail;
  if (!detail) return;
  const disks = vm.disks.map((disk) => `${disk.name} of ${bytes(disk.size_bytes)}`).join(", ");
  show(
    at("vm-tiles"),
    tile("#hosts", "Runs on", hostOf(vm), vm.ha ? `${vm.ha.state}; standbys: ${vm.ha.standbys.join(", ") || "none"}` : vm.hosts ? "not protected by weft ha" : "", vm.ha && isDown(vm.ha) ? "problem" : ""),
    tile(`#images?${new URLSearchParams({ q: `${vm.vm}/` })}`, "Disks", String(vm.disks.length), disks),
    tile("#volumes", "Own space", spaceOf(vm, "own_bytes"), vm.space ? `${spaceOf(vm, "snapshots_bytes")} in snapshots, ${spaceOf(vm, "shared_bytes")} shared` : ""),
    tile("#hosts", "IOPS", vm.io ? number(iops(vm)) : "unknown", vm.io ? `reads ${bytes(vm.io.read_bytes_per_second)}/s, writes ${bytes(vm.io.written_bytes_per_second)}/s` : ""),
  );
  vmCharts(seen, detail);
  const jobs = [["snapshots", vm.schedules], ["backup", vm.backups], ["replica", vm.replications]];
  table("jobs", jobs.flatMap(([kind, all]) => (all.length > 0 ? all : [{}]).map((job) => ({ kind, ...job }))), [
    column("job", (job) => job.kind),
    textColumn("settings", (job) => job.what ?? span("none", "quiet")),
    column("newest", (job) => (isKnown(job.age_seconds) ? ago(survey.read_at - job.age_seconds, seen.now) : job.what ? "not yet" : ""), (job) => job.age_seconds),
    textColumn("state", (job) => (job.trouble ? withDetail(state("late or failing", false), sentence(job.trouble)) : job.what ? state("ok", true) : "")),
  ]);
  table("actions", vmActions(vm, detail.words), [textColumn("to", ([what]) => what), textColumn("run", ([, text]) => command(text))]);
  table("points", restorePoints(vm, detail, survey.read_at), [
    column("taken", (point) => moment(point.at), (point) => point.at),
    textColumn("restore point", (point) => point.name),
    textColumn("restore beside it", (point) => command(point.beside)),
    textColumn("restore it", (point) => command(point.over)),
  ], "no snapshot or backup has this VM");
  table("vm-events", detail.events ?? [], [
    column("time", (event) => moment(event.at), (event) => event.at),
    textColumn("what", (event) => sentence(event.what, event.severity)),
  ], detail.events ? "no events" : "unknown");
}
