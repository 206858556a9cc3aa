// Bar charts and tables of totals, for the pages of a project and of the usage.

import {h} from './format.js';

/** @typedef {{start: number, value?: number, href?: string, isMarked?: boolean}} Bar */
/** @typedef {{builds: number, failed: number, hits: number, misses: number, cpu: number, written: number}} Totals */

const date = new Intl.DateTimeFormat([], {month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit'});

/** @param {{hits: number, misses: number}} totals */
export const hitRate = totals => totals.hits + totals.misses ? totals.hits / (totals.hits + totals.misses) : undefined;
/** @param {number} [share] */
export const percent = share => share === undefined ? '–' : `${Math.round(100 * share)} %`;
/** @param {string} name @param {unknown} [note] */
export const heading = (name, note) => h('div.title', h('h2', name), h('span.hint', note));
/**
 * Shows why a query has no answer yet.
 * @param {{error?: string} | undefined} result
 */
export const pending = result => h('p.empty', result?.error ?? 'Loading…');

/** @param {{missing?: string} | undefined} answer */
export const missing = answer => answer?.missing && h('p.missing', `Note: ${answer.missing}.`);

/**
 * @param {string} name @param {string} note @param {Bar[]} bars @param {(value: number) => string} format
 * @param {Intl.DateTimeFormat} [dates]
 */
export function chart(name, note, bars, format, dates = date) {
  const values = bars.flatMap(bar => bar.value ?? []);
  if (!values.length) return undefined;
  const most = format === percent ? 1 : Math.max(1, ...values);
  /** @param {Bar} bar */
  const column = bar => {
    const label = `${dates.format(bar.start)}: ${bar.value === undefined ? 'no value' : format(bar.value)}`;
    return h(bar.href ? 'a' : 'span', {'href': bar.href, 'title': label, 'aria-label': label, 'data-marked': bar.isMarked},
      bar.value !== undefined && h('i', {'--share': (bar.value / most).toFixed(3)}));
  };
  return h('section.card.chart', heading(name, note), h('small.axis', format(most)), h('div.plot', bars.map(column)),
    h('div.axis', h('small', dates.format(bars[0].start)), h('small', dates.format(bars[bars.length - 1].start))));
}
