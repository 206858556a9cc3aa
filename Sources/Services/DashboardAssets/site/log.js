// The output of a step or of a whole build, as it arrives.

import {model, read} from './model.js';
import {h} from './format.js';

/** @typedef {{id?: string, text: string, shown?: string, stop?: AbortController, retryAt?: number, isCut?: boolean, isOver?: boolean}} Log */

// The number of characters that the page keeps. The download beside the log has all of them.
const logMax = 60e3;
/** @type {Map<string, Log>} */
const logs = new Map();

/**
 * Ends the stream of one place of the page, or of all.
 * @param {string} [place]
 */
export function closeLog(place) {
  for (const [name, log] of logs) {
    if (place && name !== place) continue;
    log.stop?.abort();
    logs.delete(name);
  }
}

/** @param {string} place @param {string} path @param {string} id */
function open(place, path, id) {
  const known = logs.get(place);
  if (known?.id === id && Date.now() <= (known.retryAt ?? Infinity)) return known;
  closeLog(place);
  const stop = new AbortController();
  /** @type {Log} */
  const log = {id, text: '', stop};
  logs.set(place, log);
  read(path, stop.signal, 30e3, (/** @type {string} */ text) => {
    log.text += text;
    if (log.text.length > logMax) Object.assign(log, {text: log.text.slice(-logMax), isCut: true});
    log.shown = undefined;
    model.onChange();
  }).catch(() => { log.retryAt = Date.now() + 3e3; }).then(() => { log.isOver = true; model.onChange(); });
  return log;
}

/**
 * Removes terminal control sequences. Of a line that was overwritten, keeps the last text.
 * @param {string} text
 */
const plain = text => text.replace(/\x1b\[[0-?]*[ -/]*[@-~]|[\0-\x08\x0b\x0c\x0e-\x1f\x7f]/g, '').split('\n')
  .map(line => line.split('\r').filter(Boolean).at(-1) ?? '').join('\n');

/**
 * Returns a button that downloads the output, and its end. Without a step, it is that of the whole build.
 * @param {{ref: string, start: number, end?: number}} build
 * @param {{id: string, end?: number}} [step]
 */
export function output(build, step) {
  const path = `live/log?build=${encodeURIComponent(build.ref)}&step=${encodeURIComponent(step?.id ?? '')}`;
  const log = open(step ? 'step' : 'build', path, `${path} ${build.start}`);
  log.shown ??= plain(log.text);
  const absent = log.retryAt ? 'The output is currently unavailable.' : (step ?? build).end && (log.isOver || !build.end) ? 'No output.' : '…';
  return [
    h('button.hint', {'data-action': 'log', 'data-value': path, 'disabled': !build.end}, `${log.isCut ? 'truncated; ' : ''}download${build.end ? '' : ' when the build has ended'}`),
    h('div.log', {tabindex: 0}, h('pre', log.shown || absent)),
  ];
}
