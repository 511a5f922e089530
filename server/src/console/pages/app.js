// Shows the page that the address names, and gives it live updates.

import { h, show } from "./dom.js";
import { know, region } from "./say.js";
import * as access from "./access.js";
import * as aggregates from "./aggregates.js";
import * as conflicts from "./conflicts.js";
import * as groups from "./groups.js";
import * as proof from "./proof.js";
import * as regions from "./regions.js";
import * as regionPage from "./region.js";
import * as runbook from "./runbook.js";
import * as streams from "./streams.js";
import * as timers from "./timers.js";

const MENU = [
  ["/", "Regions"],
  ["/streams", "Streams"],
  ["/groups", "Groups"],
  ["/timers", "Timers"],
  ["/aggregates", "Aggregates"],
  ["/conflicts", "Conflicts"],
  ["/proof", "Proof"],
  ["/access", "Access"],
];
const PAGES = {
  "": regions, region: regionPage, streams, groups, timers, aggregates, conflicts, proof, access, runbook,
};

const main = document.getElementById("page");
let page = null;
let overview = null;

// A page is a function of its address. It returns what to do with each update, if anything.
function open() {
  const [, first, ...rest] = location.pathname.split("/");
  const asked = Object.fromEntries(new URLSearchParams(location.search));
  const { title, page: start } = PAGES[first] ?? regions;
  const name = decodeURIComponent(rest.join("/"));
  const isSame = page?.first === first && page.name === name;
  page?.close();
  if (!isSame) main.replaceChildren();
  document.title = `${name || title} · Anabranch`;
  const current = { first, name, isOpen: true, close: () => (current.isOpen = false) };
  page = current;
  // Answers that come after the page was left are not shown.
  const draw = (...children) => current.isOpen && show(main, ...children);
  current.update = start({ draw, asked, name, go, overview: () => overview });
  if (overview) current.update?.(overview);
  menu();
}

function menu() {
  const at = `/${location.pathname.split("/")[1]}`;
  const isHere = (path) => path === at || (path === "/" && at === "/region");
  const links = MENU.map(([path, text]) => h("a", { href: path, "aria-current": isHere(path) && "page" }, text));
  show(document.getElementById("menu"), ...links);
}

function go(address) {
  if (address !== location.pathname + location.search) history.pushState(null, "", address);
  open();
}

document.addEventListener("click", (event) => {
  const link = event.target.closest("a[href]");
  const isPlain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!link || !isPlain || link.origin !== location.origin || link.getAttribute("href").startsWith("#")) return;
  event.preventDefault();
  const isOther = link.pathname !== location.pathname;
  go(link.pathname + link.search);
  if (isOther) {
    scrollTo(0, 0);
    // Readers of the screen begin with the new page.
    main.focus({ preventScroll: true });
  }
});
addEventListener("popstate", open);

function trouble(text) {
  const note = document.getElementById("trouble");
  note.hidden = !text;
  note.textContent = text;
  document.body.classList.toggle("stale", Boolean(text));
}

const live = new EventSource("/data/live");
live.onerror = () => {
  trouble("This node does not answer. The page shows what was known last.");
  if (!page) open();
};
live.onmessage = ({ data }) => {
  const news = JSON.parse(data);
  trouble(news.error ? `This node cannot tell about the regions: ${news.error}` : "");
  if (news.error) return page ?? open();
  overview = news;
  know(news.regions.map(({ name }) => name));
  const { region: name, node, version } = news.here;
  show(document.getElementById("here"), "node ", String(node), " of ", region(name));
  document.getElementById("here").title = `version ${version}`;
  // The first page waits for the names of the regions, because their colours depend on them.
  if (page) page.update?.(news);
  else open();
};
