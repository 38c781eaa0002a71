// Helpers of the pages about runs.
/** A histogram over bins that grow by the same factor; `show` writes a number with its unit. */
function histogram(spread, show, what) {
  if (!spread.count) return el("p", { class: "soft" }, `no ${what}`);
  return drawn((width) => {
    const left = 34, right = 14, top = 44, high = 130;
    const logs = spread.bins.map((bin) => Math.log(bin.from));
    const [first, last] = [logs[0], Math.log(spread.bins[spread.bins.length - 1].to)];
    const wide = Math.min(width - left - right, Math.max(160, spread.bins.length * 44));
    const x = (value) => left + ((Math.log(Math.max(value, 1e-9)) - first) / (last - first)) * wide;
    const most = Math.max(...spread.bins.map((bin) => bin.count));
    const y = (n) => top + high - (n / most) * high;
    const figure = svg("svg", { viewBox: `0 0 ${width} ${top + high + 24}`, height: top + high + 24 });
    for (const n of ticks(0, most, 4).filter((n) => n % 1 === 0)) {
      figure.append(
        svg("line", { class: n ? "grid" : "base", x1: left, x2: left + wide, y1: y(n), y2: y(n) }),
        svg("text", { x: left - 6, y: y(n) + 4, "text-anchor": "end" }, count(n)));
    }
    for (const bin of spread.bins.filter((bin) => bin.count)) {
      const tip = [`${count(bin.count)} ${what}`, `${show(bin.from)} to ${show(bin.to)}`];
      figure.append(svg("rect", { x: x(bin.from) + 0.5, width: Math.max(1, x(bin.to) - x(bin.from) - 1),
        y: y(bin.count), height: Math.max(1, top + high - y(bin.count)), fill: "var(--bar)", tip }));
    }
    let edge = -1;
    const powers = [-2, -1, 0, 1, 2, 3, 4, 5, 6].flatMap((power) => [1, 2, 5].map((n) => n * 10 ** power));
    for (const value of powers) {
      if (x(value) < left - 0.5 || x(value) > left + wide + 0.5 || x(value) < edge) continue;
      figure.append(svg("line", { class: "base", x1: x(value), x2: x(value), y1: top + high, y2: top + high + 4 }),
        svg("text", { x: x(value), y: top + high + 17, "text-anchor": "middle" }, show(value)));
      edge = x(value) + 52;
    }
    const marks = [["median", spread.median], ["95%", spread.p95], ["max", spread.most]];
    const ends = [];
    marks.forEach(([name, value]) => {
      const at = Math.min(Math.max(x(value), left), left + wide), text = `${name} ${show(value)}`;
      const long = text.length * 6.2 + 8, turned = at + long > width;
      const level = [0, 1, 2].find((level) => (ends[level] || 0) <= (turned ? at - long : at));
      ends[level] = turned ? at : at + long;
      figure.append(svg("line", { class: "cursor", x1: at, x2: at, y1: level * 13 + 2, y2: top + high }),
        svg("text", { x: turned ? at - 4 : at + 4, y: level * 13 + 11, "text-anchor": turned ? "end" : "start" },
          text));
    });
    return figure;
  });
}

/** Bars with names: `rows` of name, number, colour, tooltip. */
function bars(rows, what) {
  if (!rows.length) return el("p", { class: "soft" }, `no ${what}`);
  return drawn((width) => {
    const left = 130, step = 20, most = Math.max(...rows.map((row) => row.number));
    const figure = svg("svg", { viewBox: `0 0 ${width} ${rows.length * step}`, height: rows.length * step });
    rows.forEach(({ name, number, colour, tip }, at) => {
      const long = Math.max(1, (number / most) * (width - left - 60));
      figure.append(svg("g", { tip },
        svg("text", { class: "name", x: left - 8, y: at * step + 14, "text-anchor": "end" }, name),
        svg("rect", { x: left, y: at * step + 4, width: long, height: 12, fill: colour }),
        svg("text", { x: left + long + 6, y: at * step + 14 }, count(number))));
    });
    return figure;
  });
}

const GROUPS = {
  network: ["Isolate", "Split", "CutAll", "Ring", "Swizzle", "Storm", "BadLink"],
  crash: ["Kill", "PowerCut", "Usurp"],
  disk: ["Rot", "BadDisk"],
  clock: ["Freeze", "Drift"],
};
// Other worlds have other names for their faults.
const WORDS = {
  disk: /disk|rot|copies/i, network: /link|part|isolat|cut off|split|ring|storm|loss|weather|address/i,
  crash: /death|kill|power|usurp|replace|restart|second|name/i, clock: /clock|freez|frozen|drift|pause/i,
};
const groupOf = (family) => Object.keys(GROUPS).find((group) => GROUPS[group].includes(family))
  || Object.keys(WORDS).find((group) => WORDS[group].test(family)) || "other";
const colourOf = (family) => `var(--${groupOf(family)})`;
const data = JSON.parse(document.getElementById("data").textContent);
const page = document.getElementById("page");
