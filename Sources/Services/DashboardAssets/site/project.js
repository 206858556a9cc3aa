// The page of a project, and what the other pages show of the summary of a build.

import {repeats} from './answers.js';
import {chart, heading, hitRate, missing, pending, percent} from './chart.js';
import {now, query} from './model.js';
import {badge, buildLink, count, duration, h, moment, projectLink, size, tile, title} from './format.js';

/** @typedef {{id: string, name: string, time: number, size: number}} Step */
/**
 * @typedef {{ref: string, scope?: string, name?: string, client?: string, start: number, status: 'done' | 'failed' | 'cancelled', time: number,
 *   size: number, hits: number, misses: number, cpu: number, commit?: string, tags?: string[], digest?: string, steps?: Step[]}} Summary
 */
/** @typedef {Summary & {measure: 'time' | 'size', before: number, previous: string, cause?: Step[]}} Jump */
/** @typedef {import('./chart.js').Totals & {start: number, time?: number, size?: number, timeBuild?: string, sizeBuild?: string}} Period */

const formats = {time: duration, size};
/** @param {Summary} build */
const status = build => badge(build.status === 'done' ? 'ran' : build.status, build.status);

/** @param {Summary} build */
export const summaryRow = build => h('a.row', {href: buildLink(build.ref)},
  h('span.main', h('span.line', h('code', build.tags?.[0] ?? title(build)), status(build)),
    h('small', [moment(build.start, now()), build.commit?.slice(0, 10), build.client && `by ${build.client}`, `hit rate ${percent(hitRate(build))}`].filter(Boolean).join(' · '))),
  h('span.side', h('b', duration(build.time)), h('small', build.size && size(build.size))));

/**
 * The commit, tags, digest and size of a build.
 * @param {Summary} build
 */
export const facts = build => h('dl.facts', [
  ['Project', h('a', {href: projectLink(build)}, [build.name || 'unnamed', build.scope && ` in ${build.scope}`])],
  ['Commit', build.commit && h('code', build.commit)], ['Tags', build.tags?.map(tag => h('code', tag))],
  ['Digest', build.digest && h('code', build.digest)], ['Size', build.size && `${size(build.size)} as exported`],
].filter(([, value]) => value).map(([name, value]) => [h('dt', name), h('dd', value)]));

/**
 * The page of a build whose record has expired.
 * @param {Summary} build
 */
export const expired = build => [
  h('div.head', h('h1', title(build)), status(build)),
  h('p', `Started ${build.client ? `by ${build.client} ` : ''}at ${moment(build.start, now())}. Its record has expired, with its log and graph.`), facts(build),
  h('div.tiles', tile(duration(build.time), 'build time'), tile(duration(build.cpu), 'of CPU time'), tile(percent(hitRate(build)), 'of the steps were cache hits')),
  build.steps && h('section.card', heading('Longest and largest steps'), build.steps.map(step => h('div.row', h('span.main', h('code', step.name)),
    h('span.side', h('b', step.time && duration(step.time)), h('small', step.size && size(step.size)))))),
];

/** @param {Jump} jump */
function jumpRow(jump) {
  const format = formats[jump.measure], step = jump.cause?.[0];
  return h('a.row', {href: buildLink(jump.ref, step?.id)},
    h('span.main', h('span', `${jump.measure === 'time' ? 'Build time' : 'Image size'} rose from ${format(jump.before)} to ${format(jump[jump.measure])}`),
      step ? h('code', step.name) : h('small', 'The summary names no step that has grown.'),
      h('small', [moment(jump.start, now()), jump.commit?.slice(0, 10), step && `the step ${jump.measure === 'time' ? 'took' : 'wrote'} ${format(step[jump.measure])}`].filter(Boolean).join(' · '))),
    h('span.side', h('b', `+${format(jump[jump.measure] - jump.before)}`)));
}

/** @param {string} scope @param {string} name */
export function project(scope, name) {
  const chosen = `scope=${encodeURIComponent(scope)}&name=${encodeURIComponent(name)}`, result = query(`live/project?${chosen}`, {ttl: 30e3});
  /** @type {import('./chart.js').Totals & {periods: Period[], jumps?: Jump[], newest?: Summary[], missing?: string} | undefined} */
  const answer = result?.answer;
  const head = h('h1', name || 'Unnamed builds');
  if (!answer) return [head, pending(result)];
  if (!answer.builds) return [head, missing(answer), h('p', 'You can see no build of this project in the last 90 days.')];
  const {periods, jumps = []} = answer, isEach = periods.length === answer.builds;
  /** @param {'time' | 'size'} measure */
  const bars = measure => periods.map((period, index) => {
    const jump = jumps.find(other => other.measure === measure && other.start >= period.start && other.start < (periods[index + 1]?.start ?? Infinity));
    const ref = jump?.ref ?? period[`${measure}Build`];
    return {start: period.start, value: period[measure], href: ref && buildLink(ref, jump?.cause?.[0].id), isMarked: Boolean(jump)};
  });
  const note = isEach ? 'each successful build' : 'median of the successful builds';
  return [
    head, missing(answer), h('p', [scope && `In ${scope}`, `${count(answer.builds, 'build')} in the last 90 days`, `${answer.failed} failed`, `${duration(answer.cpu)} of CPU time`].filter(Boolean).join(' · ')),
    h('div.charts', chart('Build time', note, bars('time'), duration), chart('Image size', note, bars('size'), size),
      chart('Hit rate', 'of the steps', periods.map(period => ({start: period.start, value: hitRate(period), href: period.timeBuild && buildLink(period.timeBuild)})), percent)),
    h('div.columns',
      h('div', h('section.card.jumps', heading('Jumps'), jumps.length ? jumps.map(jumpRow) : h('p.empty', 'Neither build time nor image size has jumped.')), repeats(`?${chosen}`)),
      h('section.card.newest', heading('Newest builds'), answer.newest?.map(summaryRow))),
  ];
}
