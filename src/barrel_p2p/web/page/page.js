// Keeps the page fresh: gets it again, and updates the parts marked data-live. Links work without this file.
"use strict";

const PAUSE_MS = 2000;
const FIRST_PAUSE_MS = 600; // rates need two polls
const TIMEOUT_MS = 6000; // for an answer. With the pause, lost contact shows within ten seconds.
const STALE_MS = 1000 * document.body.dataset.staleS;
const NEW_LINK = "The link has changed: open the new one. With --token-file, barrel dashboard keeps its link.";
const graph = document.getElementById("graph");
const detail = document.getElementById("detail");

// --- fresh or stale -------------------------------------------------------------------------------------------------

let lookedAt = null; // when the data was collected, by a clock that also runs while the machine sleeps
let failure = "";
let request = null;
let timer = setTimeout(refresh, FIRST_PAUSE_MS);

async function refresh() {
  clearTimeout(timer);
  request?.abort();
  if (document.hidden) return;
  const own = (request = new AbortController());
  const answer = await fetchPage(own);
  if (request !== own) return; // a click was faster, and has its own answer
  timer = setTimeout(refresh, PAUSE_MS);
  if (answer.page) {
    for (const part of document.querySelectorAll("[data-live]")) update(part, answer.page.getElementById(part.id));
    noteAge(answer.page);
    draw();
  } else if (!document.hidden) {
    failure = answer.failure;
    showState();
  }
}

async function fetchPage(controller) {
  const limit = setTimeout(() => controller.abort(), TIMEOUT_MS);
  try {
    const answer = await fetch(location.href, { signal: controller.signal, cache: "no-store" });
    if (answer.headers.has("Barrel-Token")) return { failure: NEW_LINK };
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    if (page.body.dataset.staleS) return { page };
    return { failure: `Status ${answer.status} came in place of the dashboard.` }; // The text may be that of a proxy.
  } catch {
    return { failure: "The dashboard's server does not answer." };
  } finally {
    clearTimeout(limit);
  }
}

function noteAge(page) {
  const { age } = page.body.dataset;
  lookedAt = age ? Date.now() - 1000 * age : null;
  failure = page.body.dataset.failure;
  showState();
}

function showState() {
  const age = lookedAt === null ? Infinity : Date.now() - lookedAt;
  const isStale = Boolean(failure) || age > STALE_MS;
  const state = document.getElementById("state");
  const ageText = lookedAt === null ? "There is no data yet." : `The data is stale: it is ${timeText(age)} old.`;
  document.body.classList.toggle("stale", isStale);
  state.classList.toggle("live", !isStale);
  setText(state, failure ? "contact lost" : isStale ? "stale" : "live");
  setText(document.getElementById("why"), isStale ? `${ageText} ${failure}` : "");
  if (isStale) {
    const verdict = document.querySelector("#verdict h2");
    verdict.className = "unknown";
    setText(verdict, document.body.dataset.unknown);
  }
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function timeText(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const minutes = Math.floor(seconds / 60);
  if (minutes >= 60) return `${Math.floor(minutes / 60)}h ${minutes % 60}m`;
  return minutes ? `${minutes}m ${seconds % 60}s` : `${seconds}s`;
}

noteAge(document);
setInterval(showState, 1000);
addEventListener("popstate", refresh);
document.addEventListener("visibilitychange", refresh);

// --- updates that keep the focus and the selection --------------------------------------------------------------------

function update(part, fresh) {
  const hadFocus = part.contains(document.activeElement);
  updateChildren(part, fresh);
  if (hadFocus && !part.contains(document.activeElement)) {
    part.tabIndex = -1; // The focused row has gone. The next Tab continues from its table.
    part.focus({ preventScroll: true });
  }
}

function updateChildren(parent, fresh) {
  parent.classList.toggle("old", false);
  const before = [...parent.childNodes];
  const unused = new Map();
  for (const child of before) unused.set(keyOf(child), [...(unused.get(keyOf(child)) ?? []), child]);
  const wanted = [...fresh.childNodes].map((child) => updated(unused.get(keyOf(child))?.shift(), child));
  for (const child of [...unused.values()].flat()) {
    if (child.nodeType === Node.ELEMENT_NODE && isSelected(child)) {
      child.classList.add("gone"); // It stays until the reader has copied it.
      wanted.splice(before.indexOf(child), 0, child);
    } else {
      child.remove();
    }
  }
  let next = parent.firstChild;
  for (const child of wanted) {
    // A move would end the focus and the selection. So the other children move around those that have them.
    const stays = child === next || child.contains(document.activeElement) || isSelected(child);
    if (stays) next = child.nextSibling;
    else parent.insertBefore(child, next);
  }
}

function updated(node, fresh) {
  if (!node) return fresh;
  if (node.isEqualNode(fresh)) return node;
  if (node.nodeType !== Node.ELEMENT_NODE) {
    if (!isSelected(node)) node.data = fresh.data;
    else if (node.data.trim() !== fresh.data.trim()) node.parentNode.classList.add("old");
    return node;
  }
  for (const name of node.getAttributeNames()) if (!fresh.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of fresh.attributes) node.setAttribute(name, value);
  updateChildren(node, fresh);
  return node;
}

function keyOf(node) {
  return `${node.nodeName} ${node.dataset?.key ?? node.getAttribute?.("href") ?? ""}`;
}

// Whether an end of the selection is within a node. The headline has to tell the truth even then.
function isSelected(node) {
  const { isCollapsed, anchorNode, focusNode } = getSelection();
  const hasAnEnd = !isCollapsed && (node.contains(anchorNode) || node.contains(focusNode));
  return hasAnEnd && !document.querySelector("#verdict h2").contains(node);
}

// --- the details of a node ------------------------------------------------------------------------------------------

let opener = null; // the link that gets the focus back

async function go(address) {
  if (!detail.contains(document.activeElement)) opener = document.activeElement;
  getSelection().removeAllRanges(); // It would keep the former details.
  history.pushState(null, "", address);
  const isOpen = Boolean(location.search);
  (isOpen || !opener?.isConnected ? detail : opener).focus({ preventScroll: isOpen });
  await refresh();
  detail.scrollTop = 0;
  if (isOpen) detail.scrollIntoView({ behavior: "smooth", block: "nearest" });
}

document.addEventListener("click", (event) => {
  const link = event.target.closest("main a");
  if (link && !event.ctrlKey && !event.metaKey && !event.shiftKey) {
    event.preventDefault();
    go(link.href);
  }
});
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape" && location.search) go("./");
});
if (location.search) detail.focus();

// --- the picture ----------------------------------------------------------------------------------------------------

const AXIS = { visible: false, fixedrange: true, range: [-0.07, 1.07] };
const Y_AXIS = { ...AXIS, range: [-0.12, 1.07] }; // names stand below their nodes
const LAYOUT = {
  margin: { l: 0, r: 0, t: 0, b: 0 }, xaxis: AXIS, yaxis: Y_AXIS, showlegend: false, hovermode: "closest",
  dragmode: false, paper_bgcolor: "transparent", plot_bgcolor: "transparent",
};

function draw() {
  if (!window.Plotly) return; // The rest of the page doesn't wait for that large file.
  const isFirst = !graph.on;
  const style = getComputedStyle(document.documentElement);
  const colour = (name) => style.getPropertyValue(`--${name}`).trim();
  const scale = (nodes) => Math.min(1, Math.sqrt((graph.clientWidth * graph.clientHeight) / nodes) / 60); // phones
  const traces = JSON.parse(document.getElementById("figure").textContent).map((trace) =>
    trace.kind === "nodes"
      ? {
          x: trace.x, y: trace.y, customdata: trace.names, text: trace.labels, hovertext: trace.tips,
          mode: "markers+text", hoverinfo: "text", textposition: trace.sides,
          textfont: { color: colour("text"), size: 12 },
          marker: {
            size: trace.sizes.map((size) => (14 + 16 * size) * scale(trace.x.length)), opacity: 1,
            color: trace.states.map(colour),
            line: { color: colour("card"), width: 2 },
          },
          hoverlabel: { bgcolor: colour("tip"), bordercolor: colour("tip"), font: { color: "#ffffff", size: 13 } },
        }
      : {
          x: trace.x, y: trace.y, mode: "lines", hoverinfo: "skip",
          line: { color: colour(trace.kind), width: trace.width, dash: trace.dash },
        },
  );
  Plotly.react(graph, traces, LAYOUT, { displayModeBar: false, responsive: true });
  if (isFirst) graph.on("plotly_click", (event) => go(`?node=${encodeURIComponent(event.points[0].customdata)}`));
}

draw();
document.getElementById("plotly").addEventListener("load", draw);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
