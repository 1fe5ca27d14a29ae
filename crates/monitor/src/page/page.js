// Fetches what the monitor knows, again and again, and draws the section that the address names.

const EVERY_MS = 3000;
const PATIENCE_MS = 15000;
// The lists of images and of the day are large, and change slowly.
const SLOW_EVERY_MS = 8000;

// The latest answers. `failure` is why the monitor did not give the last one.
const latest = { seen: null, listing: null, day: null, vms: null, vm: null, failure: null };
let drawnSection = null;

function drawHeader({ seen, failure }, view) {
  const said = at("state");
  if (failure) [said.textContent, said.className] = ["unknown", "problem"];
  else if (seen) {
    said.textContent = seen.silence ? "does not answer" : seen.healthy ? "healthy" : seen.in_maintenance ? "in maintenance" : "NOT healthy";
    said.className = seen.healthy ? "good" : seen.in_maintenance ? "warning" : "problem";
    const warnings = seen.findings.filter((finding) => finding.severity === "warning").length;
    if (seen.healthy && warnings > 0) [said.textContent, said.className] = [`healthy, ${counted(warnings, "warning")}`, "warning"];
    if (seen.healthy && seen.client_identity) [said.textContent, said.className] = ["partly unknown", "warning"];
  }
  document.title = `Weft: ${said.textContent}`;
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.hash === `#${view.section.dataset.within ?? view.name}` ? "page" : null;
  at("search").hidden = !view.isSearched;
  show(at("notices"), ...[
    failure && notice("problem", `the monitor does not answer: ${failure}.`, seen && ` What follows is from ${moment(seen.now)}.`),
    seen?.client_identity && notice("warning", "This monitor has a client's identity, to which the cluster shows little. Start it with --dir on a node, or with an administrator's identity."),
  ].filter(Boolean));
}

function draw() {
  const view = currentView(), { seen, listing, day, failure } = latest;
  drawHeader(latest, view);
  if (!seen) return;
  at("main").hidden = false;
  at("main").classList.toggle("stale", Boolean(failure));
  for (const section of SECTIONS) section.hidden = section !== view.section;
  drawOverview(seen, listing);
  for (const drawSection of [drawVms, drawVolumes, drawDisks, drawNodes, drawHosts, drawBackups, drawEvents]) drawSection(seen);
  // These take long enough to be left out while they are hidden.
  if (view.name === "vms") drawAllVms(seen, latest.vms);
  if (view.name === "vm") drawVm(seen, latest.vm?.name === vmAddress() ? latest.vm : null);
  if (view.name === "images") drawImages(seen, listing);
  if (view.name === "history") drawHistory(seen, day);
  // For whoever tests how it looks on a phone.
  document.documentElement.dataset.tooWide = document.documentElement.scrollWidth > document.documentElement.clientWidth;
}

async function fetchJson(name) {
  // A bookmark may have a password in its address, and fetch refuses a URL that inherits one. The browser still sends it.
  const answer = await fetch(new URL(name, location.origin + location.pathname), { cache: "no-store", signal: AbortSignal.timeout(PATIENCE_MS) });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return answer.json();
}

// Only the sections that show them ask, so that the monitor reads no images for a page that shows its disks.
const SLOW_SOURCES = [
  { field: "listing", name: "images.json", sections: ["overview", "images"], isFresh: () => latest.seen && isCurrent(latest.listing, latest.seen) },
  { field: "day", name: "history.json", sections: ["history"], isFresh: () => latest.day },
  { field: "vms", name: "vms.json", sections: ["vms"], isFresh: () => isKnown(latest.vms?.read_at) },
];

async function fetchSlowSources() {
  for (const source of SLOW_SOURCES.filter(({ sections }) => sections.includes(currentView().name))) {
    if (source.isFresh() && performance.now() - source.fetchedAt < SLOW_EVERY_MS) continue;
    source.fetchedAt = performance.now();
    latest[source.field] = await fetchJson(source.name);
  }
}

async function refresh() {
  try {
    latest.seen = await fetchJson("status.json");
    await fetchSlowSources();
    const name = vmAddress();
    if (currentView().name === "vm") latest.vm = { name, ...(await fetchJson(name)) };
    latest.failure = null;
  } catch (error) {
    latest.failure = error.message;
  }
  draw();
}

function followAddress() {
  const view = currentView(), hasMoved = drawnSection !== null && drawnSection !== view.name;
  drawnSection = view.name;
  if (at("search").value !== view.search) at("search").value = view.search;
  draw();
  if (hasMoved) {
    scrollTo(0, 0);
    refresh();
  }
}

async function refreshForEver() {
  try {
    await refresh();
  } finally {
    setTimeout(refreshForEver, EVERY_MS);
  }
}

// Typing adds no entries to the browser's history.
at("search").addEventListener("input", () => location.replace(addressWith("q", at("search").value)));
addEventListener("hashchange", followAddress);
addEventListener("resize", draw);
followAddress();
refreshForEver();
