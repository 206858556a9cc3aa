// A build's steps as a graph and as a timeline, with the critical path.

import {now, partner} from './model.js';
import {badge, buildLink, count, duration, h, parts, signs, stateLabel} from './format.js';

// More steps do not fit on a screen. The trace has all of them.
const shownMax = 200, rowHeight = 86, cardHeight = 62;

export const ordered = build => [...build.steps.values()].sort((a, b) => a.place - b.place);
// A step that an earlier build shares has that build's start.
export const took = (step, build) => step.start ? Math.max(0, (step.end ?? build.end ?? build.isLost ?? now()) - Math.max(step.start, build.start)) : 0;
export const words = (step, build) => stateLabel(step, build, partner(step, build));
export const shortage = step => step.short && `short of ${step.short.join(' and ').replace('cpu', 'CPU')}`;
const inputsOf = (step, build) => (step.inputs ?? []).map(id => build.steps.get(id)).filter(input => input?.place < step.place);

// Walks back from the step that finished last, always to the input that finished last.
export function criticalPath(build) {
  const begun = ordered(build).filter(step => step.start || step.queued), end = step => step.end ?? Infinity;
  const last = steps => steps.reduce((a, b) => !a || end(b) >= end(a) ? b : a, undefined);
  const path = new Set();
  for (let step = last(begun); step && !path.has(step);) {
    path.add(step);
    // An export has no inputs: it waits for all earlier steps.
    step = last(step.kind === 'other' ? begun.filter(other => !path.has(other) && other.end <= step.start) : inputsOf(step, build).filter(input => input.end));
  }
  return path;
}

function chosen(build, path) {
  const steps = ordered(build);
  if (steps.length <= shownMax) return steps;
  const weight = step => step.state === 'failed' ? 4 : step.state === 'running' ? 3 : path.has(step) ? 2 : step.state === 'ran' ? 1 : 0;
  return steps.sort((a, b) => weight(b) - weight(a)).slice(0, shownMax).sort((a, b) => a.place - b.place);
}

// Assigns rows by depth. A step continues the column of its input.
function place(steps, build) {
  const cells = new Map(steps.map(step => [step, {step, inputs: [], readers: [], row: 0}]));
  for (const cell of cells.values()) {
    cell.inputs = [...new Set(inputsOf(cell.step, build))].map(input => cells.get(input)).filter(Boolean);
    for (const input of cell.inputs) { input.readers.push(cell); cell.row = Math.max(cell.row, input.row + 1); }
  }
  const linked = [...cells.values()].filter(cell => cell.inputs.length || cell.readers.length || cell.step.kind === 'run' || cell.step.kind === 'files');
  for (const cell of linked) if (!cell.inputs.length && cell.readers.length) cell.row = Math.min(...cell.readers.map(reader => reader.row)) - 1;
  const taken = new Set(), isFree = (row, column) => !taken.has(`${row} ${column}`);
  // The longest chain that starts at a step stays in its column.
  for (const cell of [...linked].reverse()) cell.length = 1 + Math.max(0, ...cell.readers.filter(reader => reader.inputs[0] === cell).map(reader => reader.length));
  for (const cell of linked.sort((a, b) => a.row - b.row || b.length - a.length)) {
    cell.column = cell.inputs.map(input => input.column).find(column => isFree(cell.row, column));
    if (cell.column === undefined) for (cell.column = 0; !isFree(cell.row, cell.column);) cell.column++;
    taken.add(`${cell.row} ${cell.column}`);
  }
  return {cells: linked, isFree, columns: Math.max(1, ...linked.map(cell => cell.column + 1)), rows: Math.max(0, ...linked.map(cell => cell.row + 1))};
}

export function graph(build, selected) {
  const path = criticalPath(build), steps = chosen(build, path), {cells, isFree, columns, rows} = place(steps, build);
  const height = rows * rowHeight - (rowHeight - cardHeight);
  const order = [...path], gap = rowHeight - cardHeight, rails = new Map();
  const bend = (x0, x1, y) => `V${y}C${x0} ${y + gap * 0.8} ${x1} ${y + gap * 0.2} ${x1} ${y + gap}`;
  const edge = (from, to) => {
    const x0 = from.column + 0.5, x1 = to.column + 0.5, y0 = from.row * rowHeight + cardHeight;
    let x = x0;
    // An edge that would cross a step runs beside the column, at its own offset.
    for (let row = from.row + 1; row < to.row && x === x0; row++) {
      if (isFree(row, from.column)) continue;
      const side = from.column + (to.column > from.column ? 1 : 0);
      x = side + ((rails.set(side, (rails.get(side) ?? 0) + 1).get(side) % 3) - 1) * 0.025;
    }
    return h('path', {
      'd': `M${x0} ${y0}${x === x0 ? '' : bend(x0, x, y0)}${bend(x, x1, to.row * rowHeight - gap)}`,
      'data-critical': path.has(to.step) && order[order.indexOf(to.step) + 1] === from.step,
    });
  };
  const card = ({step, row, column}) => h(`a.vertex.${step.state in signs ? step.state : 'pending'}`, {
    'href': buildLink(build.ref, step.id), 'title': step.name, '--row': `${row * rowHeight}px`, '--column': column,
    'data-critical': path.has(step), 'data-state': step.state, 'aria-current': step === selected,
  }, h('small', h('span', parts(step).stage), h('span', took(step, build) >= 50 && duration(took(step, build)))),
  h('code', parts(step).command), h('span.state', `${signs[step.state] ?? ''} ${words(step, build)}`));
  return [
    h('div.title', h('h2', 'Graph'), h('span.hint', steps.length < build.total ? `${steps.length} of ${count(build.total, 'step')} · ` : '', h('i.key'), 'critical path')),
    cells.length ? h('div.scroll', h('div.graph', {'--columns': columns, '--height': `${height}px`},
      h('svg', {'viewBox': `0 0 ${columns} ${height}`, 'preserveAspectRatio': 'none', 'aria-hidden': true},
        cells.flatMap(cell => cell.inputs.map(input => edge(input, cell)))),
      cells.map(card))) : h('p.empty', build.end ? 'This build has no graph.' : 'The graph is not available yet.'),
  ];
}

export function timeline(build, selected) {
  const path = criticalPath(build), end = build.end ?? build.isLost ?? now();
  const share = time => (Math.max(0, time - build.start) / Math.max(1, end - build.start)).toFixed(3);
  const begin = step => step.queued ?? step.start ?? Infinity;
  const row = step => h('a.row.timed', {'href': buildLink(build.ref, step.id), 'aria-current': step === selected, 'data-critical': path.has(step)},
    h('span.main', h('code', step.name), badge(step.state, [words(step, build), shortage(step)].filter(Boolean).join(' · '))),
    h('span.track', step.queued && h('i.waited', {'--from': share(step.queued), '--to': share(step.start ?? step.end ?? end)}),
      step.start && h(`i.${step.state in signs ? step.state : 'pending'}`, {'--from': share(step.start), '--to': share(step.end ?? end)})),
    h('b', step.start && duration(took(step, build))));
  return [
    h('div.title', h('h2', 'Timeline'), h('span.hint', h('i.key.waited'), 'waiting')),
    h('div.rows', chosen(build, path).sort((a, b) => begin(a) - begin(b) || 0).map(row)),
  ];
}

// Exports the build for chrome://tracing and Perfetto: a process per node, and a thread per set of non-overlapping steps.
export function trace(build) {
  const path = criticalPath(build), nodes = new Map(), traceEvents = [];
  for (const step of ordered(build).filter(step => step.start).sort((a, b) => (a.queued ?? a.start) - (b.queued ?? b.start))) {
    const name = step.node ?? build.home, end = Math.max(step.start, build.start) + took(step, build), begin = step.queued ?? step.start;
    if (!nodes.has(name)) {
      nodes.set(name, {pid: nodes.size + 1, ends: []});
      traceEvents.push({name: 'process_name', ph: 'M', pid: nodes.size, args: {name: `node ${name}`}});
    }
    const {pid, ends} = nodes.get(name);
    let tid = 1;
    while (ends[tid] > begin) tid++;
    ends[tid] = end;
    const span = (name, cat, from, to, args) => traceEvents.push({name, cat, ph: 'X', pid, tid, ts: (from - build.start) * 1e3, dur: (to - from) * 1e3, args});
    if (begin < step.start) span('waiting', 'queue', begin, step.start, {step: step.name});
    span(step.name, step.state, step.start, end, {outcome: words(step, build), critical: path.has(step), bytesPulled: step.pulled, error: step.error});
  }
  return {traceEvents, displayTimeUnit: 'ms', otherData: {build: build.ref}};
}
