// What the history has measured: hit rate, build time, queue time and failures.

import {percent} from './chart.js';
import {allBuilds, model, now} from './model.js';
import {buildState, count, duration, h, moment, sum, tile} from './format.js';

// The number of bars of a tile.
const barCount = 24;

const quantile = (values, share) => values.sort((a, b) => a - b)[Math.ceil(values.length * share) - 1];
const median = values => (quantile(values, 0.5) - quantile(values.map(value => -value), 0.5)) / 2;
const measured = builds => builds.map(build => build.measured).filter(Boolean);
const hits = builds => sum(measured(builds), build => build.hits);

// Each has a label, a value that is NaN or undefined without data, and a format.
const measures = [
  ['of the steps were cache hits', builds => hits(builds) / (hits(builds) + sum(measured(builds), build => build.misses)), percent],
  ['median build time', builds => median(builds.filter(build => !build.error).map(build => build.end - build.start)), duration],
  ['longest wait for a slot, in 9 of 10 builds', builds => quantile(measured(builds).map(build => build.queued), 0.9), duration],
  ['of the builds failed', builds => builds.filter(build => buildState(build)[1] === 'failed').length / builds.length, percent],
];

function tiles(builds, since) {
  const width = Math.max(60e3, now() - since) / barCount, periods = Array.from({length: barCount}, () => []);
  for (const build of builds) periods[Math.max(0, Math.min(barCount - 1, Math.floor((build.end - since) / width)))].push(build);
  return measures.map(([label, measure, format]) => {
    const values = periods.map(measure), most = format === percent ? 1 : Math.max(1, ...values.filter(Number.isFinite));
    const text = value => Number.isFinite(value) ? format(value) : '–';
    return tile(text(measure(builds)), label, h('span.bars', values.map((value, index) =>
      h('i', {'--share': ((value || 0) / most).toFixed(2), 'title': `${moment(since + index * width, now())}: ${text(value)}`}))));
  });
}

let known = {};
function current() {
  allBuilds();
  if (known.list === model.newest) return known;
  const builds = model.newest.filter(build => build.end).sort((a, b) => b.end - a.end), since = builds.at(-1)?.end;
  return known = {list: model.newest, builds, since, tiles: builds.length && tiles(builds, since)};
}

export const statistics = () => current().builds.length && [
  h('div.tiles', known.tiles), h('p.hint', `The last ${count(known.builds.length, 'finished build')}, since ${moment(known.since, now())}. The bars show the course over that time.`),
];
