// The page of what teams and projects have used.

import {chart, heading, hitRate, missing, pending, percent} from './chart.js';
import {model, query} from './model.js';
import {count, duration, h, projectLink, size, sum, tile} from './format.js';

/** @typedef {import('./chart.js').Totals & {scope?: string, name?: string, stored?: number}} Row */

const spans = [1, 7, 30, 90], dates = new Intl.DateTimeFormat([], {month: 'short', day: 'numeric', timeZone: 'UTC'});

/** @param {string} kind @param {Row[]} rows @param {(row: Row) => unknown} name @param {string} [note] */
function table(kind, rows, name, note) {
  const hasStored = rows.some(row => row.stored !== undefined);
  return h(`section.card.${kind.toLowerCase()}s`, heading(`${kind}s`, note), h('div.scroll', h('table.totals',
    h('tr', [kind, 'CPU time', 'Builds', 'Failed', 'Hit rate', 'Cache written', hasStored && 'Cache now'].filter(Boolean).map(text => h('th', text))),
    rows.map(row => h('tr', [name(row), duration(row.cpu), `${row.builds}`, `${row.failed}`, percent(hitRate(row)), size(row.written),
      hasStored && (row.stored === undefined ? '–' : size(row.stored))].filter(Boolean).map(cell => h('td', cell)))))));
}

/** @param {string} [text] The number of days. */
export function usage(text) {
  const days = spans.find(span => `${span}` === text) ?? 30, result = query(`live/usage?days=${days}`, {ttl: 30e3});
  /** @type {Row & {days: {start: number, slots: number}[], teams?: Row[], projects?: Row[], projectCount?: number, missing?: string} | undefined} */
  const answer = result?.answer;
  const head = h('div.head', h('h1', 'Usage'), h('nav.actions', spans.map(span => h('a', {'href': `#usage/${span}`, 'aria-current': span === days}, span > 1 ? `${span} days` : 'Today'))));
  if (!answer) return [head, pending(result)];
  const {teams = [], projects = [], projectCount = 0} = answer;
  /** @type {{state: string, slots?: number}[]} */
  const members = model.members;
  const slots = sum(members.filter(member => member.state === 'alive'), (/** @type {{slots?: number}} */ member) => member.slots);
  return [
    head, missing(answer), h('p', `The finished builds ${model.scope === '/' ? 'of all teams' : `in ${model.scope}`} since ${dates.format(answer.days[0].start)}, UTC.`),
    h('div.tiles', tile(`${answer.builds}`, `builds, of which ${answer.failed} failed`), tile(duration(answer.cpu), 'of CPU time'),
      tile(percent(hitRate(answer)), 'of the steps were cache hits'),
      tile(count(Math.max(...answer.days.map(day => day.slots)), 'slot'), `needed at the peak; the cluster has ${slots} now`)),
    chart('Slots needed', 'most steps that ran or waited at once', answer.days.map(day => ({start: day.start, value: day.slots})), value => count(value, 'slot'), dates),
    teams.length && table('Team', teams, row => row.scope ?? 'no scope'),
    projects.length && table('Project', projects, row => h('a', {href: projectLink(row)}, row.name || 'unnamed', row.scope && h('small', ` ${row.scope}`)),
      projectCount > projects.length ? `the ${projects.length} of ${projectCount} with most CPU time` : ''),
  ];
}
