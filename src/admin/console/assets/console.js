// Every page works without this script. It fetches the same pages again, and replaces their `data-live` elements.

const HEADERS = { "x-console-script": "1" };
const REFRESH_MS = 4000;
const AFTER_CHANGE_MS = 250;
const TYPING_MS = 150;
const SEARCH_ROWS = 400;

const main = document.querySelector("main");
const parse = (html) => new DOMParser().parseFromString(html, "text/html");

function element(name, properties) {
  return Object.assign(document.createElement(name), properties);
}

// The HTML that the server last sent for each live element, by element id.
const served = new Map([...document.querySelectorAll("[data-live]")].map((part) => [part.id, part.innerHTML]));

// Returns whether replacing the element would close an open pop-up or clear the user's text
// selection.
function isInUse(part) {
  const selection = getSelection();
  return part.querySelector("details.popup[open]") || (!selection.isCollapsed && part.contains(selection.anchorNode));
}

// Replaces the live elements with their versions in `page`. Unless `isForced` is set, skips
// elements that are in use, and returns false if any element was skipped.
function replaceLiveParts(page, isForced) {
  let isComplete = true;
  for (const fresh of page.querySelectorAll("[data-live]")) {
    const part = document.getElementById(fresh.id);
    if (!part || served.get(fresh.id) === fresh.innerHTML) continue;
    if (!isForced && isInUse(part)) {
      isComplete = false;
      continue;
    }
    const focused = part.contains(document.activeElement) ? document.activeElement.outerHTML : null;
    const oldRows = new Set([...part.querySelectorAll("tbody tr")].map((row) => row.textContent));
    served.set(fresh.id, fresh.innerHTML);
    const left = part.querySelector(".scrolls")?.scrollLeft;
    part.replaceChildren(...fresh.childNodes);
    [...part.querySelectorAll("a, summary, pre")].find((candidate) => candidate.outerHTML === focused)?.focus();
    part.querySelector(".scrolls")?.scrollTo({ left });
    if (!isForced && /^\d/.test(main.dataset.updates)) {
      for (const row of part.querySelectorAll("tbody tr")) row.classList.toggle("changed", !oldRows.has(row.textContent));
    }
    addCopyButtons(part);
  }
  return isComplete;
}

// Fetches the current page again and updates its live elements. Rejects with the server's error
// message if the request fails.
async function refresh({ signal, seen, isForced }) {
  const url = new URL(location);
  if (seen) url.searchParams.set("seen", seen);
  const response = await fetch(url, { headers: HEADERS, signal });
  if (response.redirected) return location.reload();
  const page = parse(await response.text());
  if (!response.ok) throw new Error(page.querySelector("[role=alert]")?.textContent ?? response.statusText);
  if (replaceLiveParts(page, isForced) && main.dataset.updates) {
    main.dataset.updates = page.querySelector("main").dataset.updates ?? "periodic";
  }
}

function showError(after, error) {
  after.parentElement.querySelector(":scope > .from-script")?.remove();
  if (!error) return;
  after.after(element("p", { className: "note bad from-script", role: "alert", textContent: error }));
}

// Live updates. They stop while the tab is hidden or the user has paused them.

const toggle = element("button", { className: "live", type: "button", textContent: "Live", ariaPressed: "true" });
let updates = new AbortController();

async function keepUpdating(signal) {
  let pause = main.dataset.updates === "periodic" ? REFRESH_MS : 0;
  while (true) {
    await new Promise((resume) => setTimeout(resume, pause));
    if (signal.aborted) return;
    const seen = main.dataset.updates === "periodic" ? null : main.dataset.updates;
    try {
      await refresh({ signal, seen });
      Object.assign(toggle, { textContent: "Live", className: "live", title: "" });
      pause = seen ? AFTER_CHANGE_MS : REFRESH_MS;
    } catch (error) {
      if (signal.aborted) return;
      Object.assign(toggle, { textContent: "Not up to date", className: "live stale", title: error.message });
      pause = REFRESH_MS;
    }
  }
}

function restartUpdates() {
  updates.abort();
  updates = new AbortController();
  if (main.dataset.updates && !document.hidden && toggle.ariaPressed === "true") keepUpdating(updates.signal);
}

if (main.dataset.updates) {
  main.querySelector(".actions").prepend(toggle);
  toggle.addEventListener("click", () => {
    toggle.ariaPressed = String(toggle.ariaPressed !== "true");
    restartUpdates();
  });
  document.addEventListener("visibilitychange", restartUpdates);
  restartUpdates();
}

// Apply filters as the user types.

for (const form of document.querySelectorAll("form.filter")) {
  let timer;
  const apply = async () => {
    updates.abort();
    const { signal } = (updates = new AbortController());
    const query = new URLSearchParams([...new FormData(form)].filter(([, value]) => value));
    history.replaceState(null, "", `${form.action}?${query}`);
    const error = await refresh({ signal, isForced: true }).then(() => null, (error) => error.message);
    if (signal.aborted) return;
    showError(form, error);
    if (!error) restartUpdates();
  };
  form.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(apply, TYPING_MS);
  });
}

// Continue a search step by step, until the user stops it or many rows have been added. After each step, rest for as
// long as the step took, so that the search yields to applications.

const progress = document.getElementById("progress");
const searchButton = element("button", { type: "button" });
let search = null;

function stopSearch() {
  search?.abort();
  search = null;
  searchButton.textContent = "Continue";
}

async function continueSearch() {
  const { signal } = (search = new AbortController());
  searchButton.textContent = "Stop";
  showError(progress, null);
  const matches = document.querySelector("#matches tbody");
  const scanned = progress.querySelector("data");
  const rowsMax = matches.rows.length + SEARCH_ROWS;
  try {
    while (!signal.aborted && matches.rows.length < rowsMax) {
      const began = performance.now();
      const response = await fetch(searchButton.value, { headers: HEADERS, signal });
      if (response.redirected) return location.reload();
      const page = parse(await response.text());
      if (!response.ok) throw new Error(page.querySelector("[role=alert]")?.textContent ?? response.statusText);

      matches.append(...page.querySelector("#matches tbody").rows);
      scanned.value = Number(scanned.value) + Number(page.querySelector("#progress data").value);
      scanned.textContent = `${Number(scanned.value).toLocaleString("en")} items`;
      progress.querySelector(".place").replaceWith(page.querySelector("#progress .place"));
      const next = page.querySelector("#progress a");
      if (!next) return searchButton.remove();
      searchButton.value = next.getAttribute("href");
      await new Promise((resume) => setTimeout(resume, performance.now() - began));
    }
  } catch (error) {
    if (!signal.aborted) showError(progress, error.message);
  }
  if (!signal.aborted) stopSearch();
}

const firstStep = progress?.querySelector("a");
if (firstStep) {
  searchButton.value = firstStep.getAttribute("href");
  searchButton.addEventListener("click", () => search ? stopSearch() : continueSearch());
  firstStep.replaceWith(searchButton);
  continueSearch();
}

// Submit forms with `fetch`, so that a failed form keeps its input and shows the error.

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (form.method !== "post" || "submit" in form.dataset) return;
  event.preventDefault();
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  let error = "The node did not respond. The change may or may not have been made.";
  try {
    const action = event.submitter?.getAttribute("formaction") ?? form.action;
    const body = new URLSearchParams(new FormData(form));
    const response = await fetch(action, { method: "POST", headers: HEADERS, body });
    if (response.ok) return location.assign(response.headers.get("location"));
    error = parse(await response.text()).querySelector("[role=alert]")?.textContent ?? error;
  } catch {
    // Keep the default error message from above.
  }
  form.ariaBusy = null;
  showError(form.lastElementChild, error);
});

// Reload a page that the back button restored from the cache, because it may be outdated.
addEventListener("pageshow", (event) => event.persisted && location.reload());

// Submit the form of a sign-in link from `troupe console` automatically.
document.querySelector("form[data-submit]")?.submit();

// Pop-up forms take the focus, and close on Escape or a click elsewhere.

const openPopups = () => document.querySelectorAll("details.popup[open]");

document.addEventListener("toggle", ({ target }) => {
  if (target.matches(".popup[open]")) target.querySelector("input:not([type=hidden])")?.focus();
}, true);

document.addEventListener("pointerdown", ({ target }) => {
  for (const popup of openPopups()) popup.open = popup.contains(target);
});

document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") {
    for (const popup of openPopups()) {
      popup.open = false;
      popup.querySelector("summary").focus();
    }
  } else if (event.key === "/" && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    document.querySelector("form.filter input:not([type=hidden])")?.focus();
  }
});

function addCopyButtons(root) {
  for (const box of root.querySelectorAll(".copyable")) {
    const text = box.querySelector("pre");
    const button = element("button", { type: "button", textContent: "Copy", ariaLive: "polite" });
    button.addEventListener("click", async () => {
      // Without HTTPS there is no clipboard API.
      if (navigator.clipboard) await navigator.clipboard.writeText(text.textContent);
      else getSelection().selectAllChildren(text), document.execCommand("copy");
      button.textContent = "Copied";
    });
    box.append(button);
  }
}

addCopyButtons(document);
