// Line charts over time. A line breaks where nothing was measured.

const BYTE_UNITS = ["KiB", "MiB", "GiB", "TiB", "PiB"].map((unit, index) => [1024 ** (index + 1), ` ${unit}`]);
// Between two labels of the time axis.
const TICK_SECONDS = [15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200];

function shape(name, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...children);
  return made;
}

// The top of an axis is a round number, in the largest of the units that the values come near.
function axis(most, units) {
  const [size, unit] = units.findLast(([size]) => most >= size * 0.78) ?? units[0];
  const scaled = Math.max(1, most / size), power = 10 ** Math.floor(Math.log10(scaled));
  const top = [1, 2, 3, 4, 6, 8, 10].map((step) => step * power).find((top) => top >= scaled);
  return { top: top * size, label: (share) => `${(top * share).toLocaleString("en")}${unit}` };
}

// Round times of the browser's zone.
function ticks(first, last, most) {
  const step = TICK_SECONDS.find((step) => (last - first) / step <= most) ?? TICK_SECONDS.at(-1);
  const zone = new Date(last * 1000).getTimezoneOffset() * 60, times = [];
  for (let time = Math.ceil((first - zone) / step) * step + zone; time <= last; time += step) times.push(time);
  return times.map((time) => [time, moment(time).slice(11, step < 60 ? 19 : 16)]);
}

// `lines` are [class, [[seconds, value], ...]], and `shaded` are [from, to]. Points further apart than `gap` are not joined.
function plot(width, { title, lines, units, first, last, gap, shaded = [] }) {
  const [left, right, top, bottom] = [70, width - 1, 8, 108];
  const scale = axis(Math.max(0, ...lines.flatMap(([, points]) => points.map(([, value]) => value))), units);
  const x = (seconds) => Math.round(left + Math.min(1, Math.max(0, (seconds - first) / (last - first))) * (right - left));
  const y = (share) => (bottom - share * (bottom - top)).toFixed(1);
  const path = (points) => points.map(([seconds, value], index) => {
    const place = `${x(seconds)},${y(value / scale.top)}`;
    return index > 0 && seconds - points[index - 1][0] <= gap ? `L${place}` : `M${place}h0.1`;
  }).join("");
  return shape(
    "svg",
    { role: "img", "aria-label": title },
    ...shaded.map(([from, to]) => shape("rect", { x: x(from), width: Math.max(1, x(to) - x(from)), y: top, height: bottom - top })),
    ...[0, 0.5, 1].flatMap((share) => [
      shape("line", { x1: left, x2: right, y1: y(share), y2: y(share) }),
      shape("text", { x: left - 6, y: y(share), dy: 4, "text-anchor": "end" }, scale.label(share)),
    ]),
    ...ticks(first, last, (right - left) / 75).flatMap(([seconds, label]) => [
      shape("line", { x1: x(seconds), x2: x(seconds), y1: bottom, y2: bottom + 4 }),
      shape("text", { x: Math.min(x(seconds), right - label.length * 3.5), y: bottom + 16, "text-anchor": "middle" }, label),
    ]),
    ...lines.map(([className, points]) => shape("path", { class: className, d: path(points) })),
  );
}

function charts(id, all) {
  const place = at(id), width = parseFloat(getComputedStyle(place).gridTemplateColumns);
  // A section that is hidden has no width.
  if (!(width > 0)) return;
  show(place, ...all.map((chart) => element("figure", "", element("figcaption", "", chart.title, ...(chart.figures ?? [])), plot(width, chart))));
}

// `current` is the point whose figures stand beside the titles.
function loadCharts(id, points, range, current) {
  const chart = (title, reads, writes, units, format) => {
    const fields = [["reads", reads], ["writes", writes]];
    const lines = fields.map(([className, field]) => [className, points.map((point) => [point.at, point[field]])]);
    const figures = current ? fields.map(([className, field]) => element("b", className, format(current[field]))) : [];
    return { title, lines, units, figures, ...range };
  };
  charts(id, [
    chart("Requests per second", "reads", "writes", [[1, "/s"]], number),
    chart("Throughput", "read_bytes", "written_bytes", BYTE_UNITS.map(([size, unit]) => [size, `${unit}/s`]), (count) => `${bytes(count)}/s`),
    chart("Latency", "read_ms", "write_ms", [[1, " ms"], [1000, " s"]], ms),
  ]);
}

