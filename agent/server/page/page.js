// The page is complete without this. It fetches the page anew every few seconds and puts in what has changed.
"use strict";

const every = 10000;

// What a person has marked, or has reached by keyboard, stays as it is.
function busy() {
	return document.hidden || !getSelection().isCollapsed || document.querySelector("main :focus-visible");
}

async function refresh() {
	const main = document.getElementById("main"), fresh = document.getElementById("fresh");
	if (!fresh || busy()) return;
	try {
		const answer = await fetch(location.href, { signal: AbortSignal.timeout(every) });
		if (!answer.ok) throw new Error(answer.statusText);
		const next = new DOMParser().parseFromString(await answer.text(), "text/html").getElementById("main");
		if (busy()) return;
		for (const details of next.querySelectorAll("details")) {
			const now = document.getElementById(details.id);
			if (now) details.open = now.open;
		}
		main.replaceChildren(...next.childNodes);
	} catch {
		fresh.className = "old";
	}
}

setInterval(refresh, every);
document.addEventListener("visibilitychange", refresh);

// As on many pages, / goes to the search box.
document.addEventListener("keydown", (event) => {
	const find = document.getElementById("find");
	if (event.key === "/" && find && event.target !== find && !event.ctrlKey && !event.metaKey && !event.altKey) {
		event.preventDefault();
		find.select();
	}
});
