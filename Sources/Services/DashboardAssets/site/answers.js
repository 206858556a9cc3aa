// What `peerbuild explain`, `diff`, `waste` and `why --repeats` say about a build. Their JSON has large numbers as strings.

import {heading, pending, percent} from './chart.js';
import {output} from './log.js';
import {query, report} from './model.js';
import {buildLink, count, duration, h, projectLink, size} from './format.js';

/** @typedef {{ref: string, start: number, end?: number, error?: string}} Build */
/** @typedef {{path: string, files?: string, bytes?: string, change: string, step?: string, laterStep?: string}} FileGroup */
/** @typedef {{bytes?: string, files?: string, repeatedBytes?: string, repeatedFiles?: string, directory?: string, cacheDirectories?: string[]}} Output */
/** @typedef {{name: string, project?: string, scope?: string, runs: number, seconds: number, usualCause?: string, exported?: boolean, output?: Output}} Repeat */

// The rows of a card. The commands show more.
const rowsMax = 8;
/** @param {string} [bytes] */
const amount = bytes => size(Math.abs(Number(bytes ?? 0)));
/** @param {string} [bytes] */
const change = bytes => Number(bytes ?? 0) ? `${Number(bytes) < 0 ? '−' : '+'}${amount(bytes)}` : '±0';
/** @param {{bytesAdded?: string, bytesChange?: string}} [step] */
export const written = step => step?.bytesAdded && `wrote ${amount(step.bytesAdded)}${step.bytesChange ? ` (${change(step.bytesChange)})` : ''}`;
/** @param {{notes?: string[]}} answer */
const notes = answer => answer.notes?.map(note => h('p.empty.hint', note));
/** @param {unknown} main @param {unknown} detail @param {unknown} side */
const row = (main, detail, side) => h('div.row', h('span.main', h('code', main), h('small', detail)), h('span.side', h('b', side)));
/** @param {Build} build */
const named = build => `build=${encodeURIComponent(build.ref)}`;

/**
 * Returns the summary, the warnings and the Dockerfile of a build that has ended.
 * @param {string} ref
 */
export const details = ref => query(`live/details?build=${encodeURIComponent(ref)}`)?.answer;

/** @param {Build} build */
export function warnings(build) {
  /** @type {{text: string}[] | undefined} */
  const all = build.end && details(build.ref)?.warnings;
  return all && [heading('Warnings'), all.map(warning => h('div.row', h('span.sign.queued', '!'), h('span.main.wrapped', warning.text)))];
}

/** @param {Build} build */
export function dockerfile(build) {
  const text = build.end && details(build.ref)?.dockerfile;
  return text && [heading('Dockerfile'), h('div.source', {tabindex: 0}, h('pre', text))];
}

/** @param {Build} build */
export function log(build) {
  const [button, text] = output(build);
  return [h('div.title', h('h2', 'Log'), button), h('div.inside', text)];
}

/** @param {Build} build */
export function sizes(build) {
  /** @type {{previous?: string, notes?: string[], vertices?: {digest: string, name: string, bytesAdded?: string, filesAdded?: string, bytesChange?: string}[]} | undefined} */
  const answer = build.end && report(build)?.answer;
  /** @param {{bytesAdded?: string, bytesChange?: string}} step */
  const weight = step => Math.abs(Number(step.bytesChange ?? 0)) + Number(step.bytesAdded);
  const steps = answer?.vertices?.filter(step => weight(step) > 0).sort((a, b) => weight(b) - weight(a)) ?? [];
  return answer && (steps.length || answer.notes) && [
    heading('What each step has written', answer.previous && ['change since ', h('a', {href: buildLink(answer.previous)}, 'the previous build')]),
    steps.slice(0, rowsMax).map(step => h('a.row', {href: buildLink(build.ref, step.digest.slice('sha256:'.length).slice(0, 12))},
      h('span.main', h('code', step.name), h('small', count(Number(step.filesAdded), 'file'))),
      h('span.side', h('b', amount(step.bytesAdded)), h('small', step.bytesChange && change(step.bytesChange))))),
    notes(answer),
  ];
}

/** @param {Build} build */
export function difference(build) {
  const previous = build.end && details(build.ref)?.digest && report(build)?.answer?.previous;
  if (!previous) return undefined;
  const result = query(`live/diff?${named(build)}&previous=${encodeURIComponent(previous)}`, {retries: false});
  /** @type {{bytes?: string, notes?: string[], groups?: FileGroup[], settings?: {name: string, before?: string, after?: string}[]} | undefined} */
  const answer = result?.answer;
  return [heading('Changes since the previous image', answer && change(answer.bytes)), !answer ? pending(result) : [
    answer.groups?.slice(0, rowsMax).map(group => row(group.path, `${count(Number(group.files), 'file')} ${group.change} · ${group.step}`, change(group.bytes))),
    answer.settings?.slice(0, rowsMax).map(setting => row(setting.name, `${setting.before ?? 'none'} → ${setting.after ?? 'none'}`, '')),
    !answer.groups && !answer.settings && h('p.empty', 'No file or setting differs.'), notes(answer),
  ]];
}

/** @param {Build} build */
export function waste(build) {
  if (!build.end || !details(build.ref)?.digest) return undefined;
  const result = query(`live/waste?${named(build)}`, {retries: false});
  /** @type {{hiddenBytes?: string, duplicateBytes?: string, notes?: string[], hidden?: FileGroup[], duplicates?: {bytes: string, count: string, copies: {path: string, step: string}[]}[]} | undefined} */
  const answer = result?.answer;
  return [heading('Wasted space', answer && size(Number(answer.hiddenBytes ?? 0) + Number(answer.duplicateBytes ?? 0))), !answer ? pending(result) : [
    answer.hidden?.slice(0, rowsMax / 2).map(group => row(group.path, `written by ${group.step}; ${group.change} by ${group.laterStep}`, amount(group.bytes))),
    answer.duplicates?.slice(0, rowsMax / 2).map(({bytes, count: copies, copies: [first, second]}) =>
      row(second.path, `written by ${second.step}; one of ${copies} copies, like ${first.path}`, amount(bytes))),
    !answer.hidden && !answer.duplicates && h('p.empty', 'No file is deleted, replaced or stored twice.'), notes(answer),
  ]];
}

/** @param {Repeat} step */
function repeated({output: made, exported}) {
  if (!made) return h('small', 'No node has the layers of both of its last two runs.');
  if (!made.files) return undefined;
  /** @param {string | undefined} part @param {string | undefined} whole */
  const share = (part, whole) => percent(Math.floor(100 * Number(part ?? 0) / Math.max(1, Number(whole ?? 0))) / 100);
  return [
    h('small', `wrote ${amount(made.bytes)}, which is in ${exported ? 'the' : 'no'} image; ${share(made.repeatedBytes, made.bytes)} of the bytes and `
      + `${share(made.repeatedFiles, made.files)} of the files equal its previous run${made.directory ? `, mostly below ${made.directory}` : ''}`),
    made.cacheDirectories && h('small', 'hint: ', h('code.wrapped', `RUN ${made.cacheDirectories.map(path => `--mount=type=cache,target=${path}`).join(' ')}`),
      `; later steps that read the directory need the mount too${exported ? ', and the image will no longer have it' : ''}`),
  ];
}

/**
 * The steps that ran most, in all projects or in that of a query string.
 * @param {string} [project]
 */
export function repeats(project = '') {
  /** @type {{builds: number, notes?: string[], steps?: Repeat[]} | undefined} */
  const answer = query(`live/repeats${project}`, {ttl: 300e3})?.answer;
  return answer?.steps && h('section.card.repeats', heading('Repeated work', `in ${count(answer.builds, 'recent build')}`), answer.steps.map(step => h(project ? 'div.row' : 'a.row',
    {href: !project && projectLink({scope: step.scope, name: step.project})},
    h('span.main', h('code', step.name), h('small', [!project && step.project, step.usualCause].filter(Boolean).join(': ')), repeated(step)),
    h('span.side', h('b', duration(step.seconds * 1e3)), h('small', `in ${count(step.runs, 'run')}`)))), notes(answer));
}
