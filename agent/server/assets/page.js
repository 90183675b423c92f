// Adds automatic refresh and a keyboard shortcut. The page also works without this script.
"use strict";

const refreshIntervalMs = 10000;

// Reports whether a refresh would be wasted on a hidden tab, or would discard the text selection or keyboard focus.
function shouldSkipRefresh() {
  return document.hidden || !getSelection().isCollapsed || document.querySelector("main :focus-visible") !== null;
}

// Fetches the current URL and replaces the main content, preserving which lists are expanded.
async function refresh() {
  if (shouldSkipRefresh()) return;
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(refreshIntervalMs) });
    if (!response.ok) throw new Error(response.statusText);
    const updated = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("main");
    if (shouldSkipRefresh()) return;
    for (const details of updated.querySelectorAll("details")) {
      details.open = document.getElementById(details.id)?.open ?? details.open;
    }
    document.getElementById("main").replaceChildren(...updated.childNodes);
  } catch {
    document.getElementById("refresh-error").hidden = false;
  }
}

setInterval(refresh, refreshIntervalMs);
document.addEventListener("visibilitychange", refresh);

// Pressing "/" focuses the search box.
document.addEventListener("keydown", (event) => {
  const search = document.getElementById("search");
  if (event.key === "/" && event.target !== search && !event.ctrlKey && !event.metaKey && !event.altKey) {
    event.preventDefault();
    search.focus();
    search.select();
  }
});
