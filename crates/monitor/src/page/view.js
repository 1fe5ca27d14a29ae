// The section, the search and the order of each table. They live in the address, as in #images?q=web&images=-size, so that they can be bookmarked.

const SECTIONS = [...document.querySelectorAll("[data-section]")];

function currentView() {
  const [, name, query] = location.hash.match(/^#?([^?]*)\??(.*)$/);
  const section = SECTIONS.find((section) => section.dataset.section === name) ?? SECTIONS[0];
  const settings = new URLSearchParams(query), isSearched = !("noSearch" in section.dataset);
  return { section, name: section.dataset.section, settings, isSearched, search: (isSearched && settings.get("q")) || "" };
}

// The address of the current view with one setting changed. An empty value removes it.
function addressWith(key, value) {
  const { name, settings } = currentView();
  if (value) settings.set(key, value);
  else settings.delete(key);
  return `#${name}${String(settings) && "?"}${settings}`;
}

