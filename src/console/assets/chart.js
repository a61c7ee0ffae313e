// Draws the market page's candles, and shows the values of the one under the pointer or the keyboard's focus.

import { CandlestickSeries, HistogramSeries, createChart, createSeriesMarkers } from "./lightweight-charts.js";

/** @typedef {import("./lightweight-charts.js").UTCTimestamp} Time */
/** @typedef {Record<"open" | "high" | "low" | "close" | "volume", string>} Values */
/** @typedef {Values & {time: Time, closed: boolean, doubt: string | null, isBreak: boolean}} Point */

const ZOOM_FACTOR = 1.5;
const SIGNIFICANT_DIGITS = 5;
const colourScheme = matchMedia("(prefers-color-scheme: dark)");
const colour = (/** @type {string} */ name) => getComputedStyle(document.body).getPropertyValue(`--${name}`).trim();

class Plot {
  /** @type {Point[]} */
  points = [];
  seconds = 60;
  /** The address and the version of the points that were last requested, and the address of those that are drawn. */
  source = "";
  version = "";
  drawnSource = "";
  /** @type {Time | undefined} */
  selectedTime;

  /**
   * @param {HTMLElement} canvas
   * @param {HTMLElement} readout
   */
  constructor(canvas, readout) {
    this.canvas = canvas;
    this.readout = readout;
    this.chart = createChart(canvas, {
      autoSize: true,
      // The logo needs a style that the page's policy forbids, so the page has the link instead.
      layout: { attributionLogo: false },
      localization: { locale: "en-GB", dateFormat: "yyyy-MM-dd" },
      timeScale: { timeVisible: true, rightOffsetPixels: 20, minBarSpacing: 0.01, lockVisibleTimeRangeOnResize: true },
      handleScroll: { vertTouchDrag: false },
    });
    const overlay = { lastValueVisible: false, priceLineVisible: false };
    this.shades = this.chart.addSeries(HistogramSeries, { ...overlay, priceScaleId: "shades" });
    this.shades.priceScale().applyOptions({ scaleMargins: { top: 0, bottom: 0 } });
    this.volumes = this.chart.addSeries(HistogramSeries, { ...overlay, priceScaleId: "volumes" });
    this.volumes.priceScale().applyOptions({ scaleMargins: { top: 0.84, bottom: 0 } });
    this.candles = this.chart.addSeries(CandlestickSeries);
    this.candles.priceScale().applyOptions({ scaleMargins: { top: 0.06, bottom: 0.2 } });
    this.markers = createSeriesMarkers(this.candles);
    this.chart.subscribeCrosshairMove(({ time, sourceEvent }) => {
      if (sourceEvent) this.describe(/** @type {Time | undefined} */ (time));
    });
    canvas.addEventListener("mouseleave", () => this.describe(undefined));
    canvas.addEventListener("keydown", (event) => this.press(event));
    colourScheme.addEventListener("change", () => this.draw());
    this.draw();
  }

  /**
   * Loads the points again if the page names others. Those of another pair or range are removed at once.
   * @param {DOMStringMap} wanted
   */
  async follow({ source = "", version = "" }) {
    if (source === this.source && version === this.version) return;
    if (source !== this.source) {
      [this.points, this.selectedTime, this.drawnSource] = [[], undefined, ""];
      this.draw();
    }
    [this.source, this.version] = [source, version];
    if (!version) return;
    const loaded = await fetch(source)
      .then((it) => it.json())
      .catch(() => null);
    if (source !== this.source || version !== this.version) return;
    if (!loaded) return void (this.version = "");
    [this.points, this.seconds] = [loaded.points, loaded.seconds];
    this.draw();
    if (this.drawnSource !== source && this.points.length) {
      this.drawnSource = source;
      this.candles.priceScale().applyOptions({ autoScale: true });
      this.chart.timeScale().fitContent();
    }
  }

  draw() {
    const [up, down, line] = [colour("good"), colour("bad"), { color: colour("inset") }];
    const scale = { borderColor: colour("line") };
    this.chart.applyOptions({
      layout: { background: { color: colour("panel") }, textColor: colour("muted") },
      grid: { vertLines: line, horzLines: line },
      timeScale: scale,
      rightPriceScale: scale,
    });
    const lowest = this.points.reduce((low, it) => Math.min(low, Number(it.low) || low), 1e9);
    const precision = Math.min(Math.max(SIGNIFICANT_DIGITS - 1 - Math.floor(Math.log10(lowest)), 0), 16);
    this.candles.applyOptions({
      ...{ upColor: colour("panel"), borderUpColor: up, wickUpColor: up },
      ...{ downColor: down, borderDownColor: down, wickDownColor: down, priceLineColor: colour("accent") },
      priceFormat: { type: "price", precision, minMove: 1 / 10 ** precision, base: 10 ** precision },
    });
    this.candles.setData(
      this.points.map(({ time, open, high, low, close }) => ({
        time,
        open: +open,
        high: +high,
        low: +low,
        close: +close,
      })),
    );
    const [grey, shade] = [colour("grey-3"), colour("warn-fill")];
    this.volumes.setData(this.points.map(({ time, volume }) => ({ time, value: +volume, color: grey })));
    // Every interval gets a slot, so that a gap in the candles is visible.
    const doubted = new Set(this.points.filter((it) => it.doubt !== null).map((it) => it.time));
    const first = this.points[0]?.time ?? 0;
    const length = this.points.length && (this.points[this.points.length - 1].time - first) / this.seconds + 1;
    const times = Array.from({ length }, (_, index) => /** @type {Time} */ (first + index * this.seconds));
    this.shades.setData(times.map((time) => (doubted.has(time) ? { time, value: 1, color: shade } : { time })));
    const breaks = this.points.filter((it) => it.isBreak);
    this.markers.setMarkers(
      breaks.map(({ time }) => ({
        time,
        position: "aboveBar",
        shape: "arrowDown",
        color: colour("warn"),
        text: "break",
      })),
    );
    this.canvas.dataset.candles = String(this.points.length);
    this.describe(this.selectedTime);
  }

  /**
   * Shows the values of the candle at a time, or of the last one.
   * @param {Time | undefined} time
   */
  describe(time) {
    this.selectedTime = time;
    const it = time ? this.points.find((point) => point.time === time) : this.points.at(-1);
    const start = it?.time ?? time;
    const notes = it && [it.doubt, it.isBreak && "price break", !it.closed && "still open"].filter(Boolean);
    const prices = it && [`O ${it.open}`, `H ${it.high}`, `L ${it.low}`, `C ${it.close}`, `V ${it.volume}`];
    const values = prices
      ? [prices.map((text) => text.replace(" ", "\u00a0")).join(" "), ...(notes ?? [])]
      : ["no candle"];
    const text = start
      ? [new Date(start * 1000).toISOString().slice(0, 16).replace("T", " "), ...values].join(" · ")
      : "";
    if (this.readout.textContent !== text) this.readout.textContent = text;
  }

  /** @param {KeyboardEvent} event */
  press(event) {
    const [scale, last] = [this.chart.timeScale(), this.points.length - 1];
    const range = scale.getVisibleLogicalRange();
    const now = this.points.findIndex((it) => it.time >= (this.selectedTime ?? this.points[last].time));
    /** @type {Record<string, [number, number] | undefined>} The candle that a key selects, and its factor of the span. */
    const keys = {
      ArrowLeft: [now - 1, 1],
      ArrowRight: [now + 1, 1],
      Home: [0, 1],
      End: [last, 1],
      "+": [now, 1 / ZOOM_FACTOR],
      "=": [now, 1 / ZOOM_FACTOR],
      "-": [now, ZOOM_FACTOR],
    };
    const action = keys[event.key];
    if (!action || !range || last < 0 || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    const point = this.points[Math.min(Math.max(action[0], 0), last)];
    const slot = (point.time - this.points[0].time) / this.seconds;
    const [from, to] = [range.from, range.to].map((end) => slot + (end - slot) * action[1]);
    const shift = Math.min(slot - from, 0) + Math.max(slot - to, 0);
    scale.setVisibleLogicalRange({ from: from + shift, to: to + shift });
    this.chart.setCrosshairPosition(+point.close, point.time, this.candles);
    this.describe(point.time);
  }
}

/** @type {Plot | undefined} */
let plot;

function update() {
  const [frame, canvas, readout] = ["plot", "canvas", "readout"].map((id) => document.getElementById(id));
  if (!frame || !canvas || !readout) return;
  if (plot?.canvas !== canvas) plot = new Plot(canvas, readout);
  plot.follow(frame.dataset);
}

document.addEventListener("patched", update);
update();
