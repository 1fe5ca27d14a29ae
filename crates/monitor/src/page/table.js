// Tables that can be sorted and searched.

// A browser lays out more rows too slowly. Sorting and search still cover all.
const MOST_ROWS = 1000;
const BY_NAME = new Intl.Collator("en", { numeric: true });

// `show` gives a row's text or element. It is sorted by `key`, or else by that text. A key of null is unknown, and comes last in either order.
const column = (name, show, key) => ({ name, show, key });
// Its text may be long, and wraps.
const textColumn = (name, show, key) => ({ name, show, key, className: "text" });
const numberColumn = (name, key, show) => ({ name, show, key, className: "number" });

const slug = (column) => column.name.replace(/\W+/g, "-");

function sorted(lines, columns, order) {
  const index = columns.findIndex((column) => slug(column) === order.replace(/^-/, ""));
  if (index < 0) return lines;
  const sign = order.startsWith("-") ? -1 : 1, { key } = columns[index];
  const keyed = lines.map((line) => [key ? key(line.row) : line.texts[index], line]);
  keyed.sort(([a], [b]) => {
    if (!isKnown(a) || !isKnown(b)) return isKnown(b) - isKnown(a);
    return sign * (typeof a === "string" ? BY_NAME.compare(a, b) : (a > b) - (a < b));
  });
  return keyed.map(([, line]) => line);
}

function heading(name, column, order) {
  const link = element("a", "", column.name), cell = element("th", column.className, link), own = slug(column);
  // Of numbers, the largest are asked for first.
  const [first, second] = column.className === "number" ? [`-${own}`, own] : [own, `-${own}`];
  link.setAttribute("href", addressWith(name, order === first ? second : first));
  if ([first, second].includes(order)) cell.setAttribute("aria-sort", order === own ? "ascending" : "descending");
  return cell;
}

function tableRow({ shown, texts }, columns) {
  return element("tr", "", ...columns.map(({ name, className }, index) => {
    const cell = element("td", className, shown[index]);
    cell.dataset.name = name;
    if (texts[index] === "") cell.classList.add("blank");
    return cell;
  }));
}

// Draws the rows into the element `NAME-table`. `empty` is the text for a table without any.
function table(name, rows, columns, empty, defaultOrder = "") {
  const place = at(`${name}-table`), view = currentView();
  if (rows.length === 0) return show(place, element("p", empty === "unknown" ? "warning" : "quiet", empty));
  const words = view.search.toLowerCase().split(/\s+/).filter(Boolean), order = view.settings.get(name) ?? defaultOrder;
  const lines = rows.map((row) => {
    const shown = columns.map((column) => column.show(row)).map((value) => (value instanceof Node ? value : span(value)));
    return { row, shown, texts: shown.map((node) => node.textContent) };
  });
  const found = lines.filter(({ texts }) => words.every((word) => texts.some((text) => text.toLowerCase().includes(word))));
  const body = sorted(found, columns, order).slice(0, MOST_ROWS).map((line) => tableRow(line, columns));
  const remarks = [
    words.length > 0 && `${found.length} of ${rows.length} match the search.`,
    found.length > MOST_ROWS && `The first ${MOST_ROWS} of ${found.length} are shown: sort or search to see the others.`,
  ];
  const head = element("thead", "", element("tr", "", ...columns.map((column) => heading(name, column, order))));
  show(place, element("div", "quiet", remarks.filter(Boolean).join(" ")), element("table", "", head, element("tbody", "", ...body)));
}

