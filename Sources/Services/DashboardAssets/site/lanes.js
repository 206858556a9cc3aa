// The lanes: a row for each slot of each node, on a canvas that draws only the visible part.

import {hue, model, now} from './model.js';
import {buildLink, count, duration, parts, size, title} from './format.js';

const scroller = document.getElementById('lanes-scroll'), canvas = scroller.querySelector('canvas');
const pen = canvas.getContext('2d');
const axis = 26, thin = 7, padding = 7, heightMax = 560, arrowsMax = 24;
// A coordinator learns that a step has finished shortly after the next step has taken its slot.
const overlap = 1500;
// A box has room only for the build's target, or for the end of its path.
const shortTitle = build => / \((.+)\)$/.exec(title(build))?.[1] ?? title(build).split('/').pop();
const usualHint = 'A box is a step in a slot, a thin line is work on files and images, an arrow is a layer transfer.';

const spanMax = 600e3, busySpanMax = () => Math.max(30e3, width * 60);

export const view = {span: 0}; // milliseconds; 0 follows the work
let lanes = [], arrows = [], hits = [], rows = new Map(), colours = {}, width = 0, height = 0, top = 0;
let earliest = 0, span = 0, slot = 26;

new ResizeObserver(([entry]) => { width = entry.contentRect.width; model.onChange(); }).observe(scroller);
scroller.addEventListener('scroll', () => { top = scroller.scrollTop; draw(); }, {passive: true});

export function readColours() {
  const style = getComputedStyle(document.documentElement);
  for (const name of ['ink', 'faint', 'line', 'card', 'well', 'failed', 'box-fill', 'box-live', 'box-edge']) {
    colours[name] = style.getPropertyValue(`--${name}`);
  }
  colours.font = style.fontFamily;
}

// Assigns steps to rows. A step keeps its row as long as that is free.
export function arrange() {
  const byName = new Map(), byID = new Map(), seen = new Map(), before = rows;
  const fresh = model.members.filter(member => member.state !== 'left').map(member => ({member, boxes: [], others: [], running: 0, queued: 0}));
  for (const lane of fresh) { byName.set(lane.member.name, lane); byID.set(lane.member.id, lane); }
  earliest = now();
  const oldest = earliest - Math.max(view.span, isMoving() ? busySpanMax() : spanMax) - 5e3;
  lanes = fresh;
  for (const build of model.builds.values()) {
    earliest = Math.min(earliest, build.start);
    if (build.end < oldest) continue;
    for (const step of build.steps.values()) {
      if (step.state === 'pending' || step.end < oldest) continue;
      const lane = byName.get(step.node ?? build.home), isOthers = step.state === 'following' || step.state === 'shared';
      if (lane && step.state === 'queued' && step.node) lane.queued++;
      if (!lane || !step.start || (isOthers && !step.with) || (step.kind === 'run' && !step.queued)) continue;
      if (step.kind !== 'run') {
        if (!isOthers && (step.end ?? Infinity) - step.start > 50) lane.others.push({step, build});
        continue;
      }
      // Builds of one coordinator can share an execution. It is drawn for the first build that was not cancelled.
      const id = step.run ??= `${step.key}/${step.start}`, twin = seen.get(id);
      if (!twin) lane.boxes.push(seen.set(id, {id, step, build}).get(id));
      else if (twin.step.state === 'cancelled' || (!isOthers && step.state !== 'cancelled')) Object.assign(twin, {step, build});
    }
  }
  rows = new Map();
  slot = lanes.length > 8 ? 18 : 28;
  let y = axis;
  for (const lane of lanes) {
    const slots = Math.min(lane.member.slots ?? 1, 256), ends = [], lasts = [];
    for (const box of lane.boxes.sort((a, b) => a.step.start - b.step.start)) {
      const isFree = (row, slack = 0) => (ends[row] ?? 0) <= box.step.start + slack;
      let row = before.get(box.id);
      if (!(row < slots && isFree(row))) for (row = 0; row < slots && !isFree(row);) row++;
      if (row >= slots) for (row = 0; !isFree(row, overlap);) row++;
      if (lasts[row]) lasts[row].until = box.step.start;
      lasts[row] = box;
      ends[row] = box.step.end ?? Infinity;
      rows.set(box.id, box.row = row);
      if (!box.step.end) lane.running++;
    }
    // Unused slots get no row, except for the first few.
    lane.rows = Math.max(ends.length, Math.min(slots, 4), 1);
    lane.y = y;
    y += lane.height = Math.max(44, lane.rows * slot + thin + 2 * padding);
  }
  arrows = [];
  for (const [id, source] of model.sources) {
    for (const pull of source.pulls.values()) {
      if (pull.end >= oldest && byID.has(id) && byID.has(pull.from)) arrows.push({pull, from: byID.get(pull.from), to: byID.get(id)});
    }
  }
  arrows.sort((a, b) => b.pull.bytes - a.pull.bytes);
  scroller.firstElementChild.style.height = `${y}px`;
  height = Math.min(y, heightMax);
}

// The time in milliseconds in which the lanes scroll by one pixel.
export const pixelTime = () => span / Math.max(1, width);
export const isMoving = () => lanes.some(lane => lane.running);

export function draw() {
  if (!width || !height) return;
  const scale = devicePixelRatio, time = now(), left = width < 500 ? 76 : 132, right = width - 14;
  if (canvas.width !== Math.round(width * scale) || canvas.height !== Math.round(height * scale)) {
    Object.assign(canvas, {width: Math.round(width * scale), height: Math.round(height * scale)});
    Object.assign(canvas.style, {width: `${width}px`, height: `${height}px`});
  }
  const wanted = view.span || Math.min(isMoving() ? busySpanMax() : spanMax, Math.max(15e3, (time - earliest) * 1.04));
  span = Math.abs(wanted - span) < span / 50 || !isMoving() || !span ? wanted : span + (wanted - span) / 4;
  const x = moment => right - (time - moment) / span * (right - left);
  const isVisible = lane => lane.y + lane.height > top + axis && lane.y < top + height;
  pen.setTransform(scale, 0, 0, scale, 0, -top * scale);
  pen.clearRect(0, top, width, height);
  pen.textBaseline = 'middle';
  pen.textAlign = 'left';
  hits = [];
  const shown = lanes.filter(isVisible);
  for (const lane of shown) drawLabel(lane, left, right);
  pen.save();
  pen.beginPath();
  pen.rect(left, top, width - left, height);
  pen.clip();
  pen.font = `500 ${slot > 20 ? 12 : 11}px ${colours.font}`;
  for (const lane of shown) drawSteps(lane, x, left, time);
  const visible = arrows.filter(({pull, from, to}) => x(pull.end) > left && isVisible(to) && from !== to).slice(0, arrowsMax);
  visible.forEach((arrow, rank) => drawArrow(arrow, x, rank < (width < 500 ? 1 : 4) && isVisible(arrow.from), isVisible(arrow.from)));
  pen.restore();
  drawAxis(x, left, right, time);
}

function drawLabel(lane, left, right) {
  const {member} = lane, isUp = member.state === 'alive';
  pen.fillStyle = colours.line;
  pen.fillRect(0, lane.y, width, 1);
  pen.fillStyle = colours.well;
  for (let row = 0; row < lane.rows; row++) pen.fillRect(left, lane.y + padding + row * slot + 1, right - left, slot - 2);
  pen.fillStyle = isUp ? colours.ink : colours.failed;
  pen.font = `650 13px ${colours.font}`;
  pen.fillText(cut(String(member.name), left - 22, 7.6), 16, lane.y + 17);
  pen.font = `11px ${colours.font}`;
  pen.fillStyle = colours.faint;
  // In a scope, the other slots may be busy too.
  const load = model.scope !== '/' ? count(member.slots ?? 0, 'slot') : `${lane.running}/${member.slots ?? 0}${lane.queued ? left < 100 ? ` +${lane.queued}` : ` busy, ${lane.queued} wait` : ' busy'}`;
  pen.fillText(!isUp ? member.state : member.conditions?.includes('draining') ? 'draining' : load, 16, lane.y + 33, left - 20);
}

// Uses an average letter width, because measuring each text would cost more than drawing it.
function cut(text, room, letter) {
  const fits = Math.floor(room / letter);
  return text.length <= fits ? text : fits < 4 ? '' : text.slice(0, fits - 1) + '…';
}

const paints = new Map();
function paint(kind, build) {
  const name = colours[kind] + hue(build);
  return paints.get(name) ?? paints.set(name, `hsl(${hue(build)} ${colours[kind]})`).get(name);
}

function drawSteps(lane, x, left, time) {
  for (const {step, build, row, until} of lane.boxes) {
    const end = x(Math.min(step.end ?? time, until ?? Infinity)), start = Math.max(left - 4, x(step.start));
    if (end < left) continue;
    const box = [start, lane.y + padding + row * slot + 1, Math.max(2, end - start - 1), slot - 2];
    pen.fillStyle = paint(step.end ? 'box-fill' : 'box-live', build);
    pen.beginPath();
    pen.roundRect(...box, 4);
    pen.fill();
    pen.fillStyle = step.state === 'failed' ? colours.failed : paint('box-edge', build);
    pen.fillRect(start, box[1], Math.min(3, box[2]), box[3]);
    const sign = {failed: '✕ ', cancelled: '⊘ '}[step.state] ?? (step.end ? '' : '▶ ');
    step.label ??= `${sign}${shortTitle(build)} · ${parts(step).command.replace(/^RUN /, '')}`;
    pen.fillStyle = colours.ink;
    if (box[2] > 30) pen.fillText(cut(step.label, box[2] - 10, 6.3), start + 7, box[1] + slot / 2 - 0.5, box[2] - 10);
    hits.push({box, link: buildLink(build.ref, step.id), words: () => `${title(build)}: ${step.name}, ${duration((step.end ?? now()) - step.start)}`});
  }
  for (const {step, build} of lane.others) {
    const box = [x(step.start), lane.y + padding + lane.rows * slot + 2, Math.max(2, x(step.end ?? time) - x(step.start)), 4];
    if (box[0] + box[2] < left) continue;
    pen.fillStyle = paint('box-edge', build);
    pen.fillRect(...box);
    hits.push({box, link: buildLink(build.ref, step.id), words: () => `${title(build)}: ${step.name}`});
  }
}

function drawArrow({pull, from, to}, x, hasLabel, isWhole) {
  // The thickness grows with the square root of the size: 1 px for 0 bytes, 10 px for 100 MB.
  const thickness = Math.min(14, 1 + Math.sqrt(pull.bytes / 1.2e6)), head = 4 + thickness, down = Math.sign(to.y - from.y);
  const y1 = to.y + to.height / 2 - down * (to.height / 2 - padding - 6);
  // An arrow from a node that is scrolled out of view is a stub.
  const y0 = isWhole ? from.y + from.height / 2 + down * (from.height / 2 - padding - 2) : y1 - down * (head + 12);
  const x1 = x(pull.end), x0 = isWhole ? Math.min(x(pull.start), x1 - 10) : x1, neck = y1 - down * head, middle = (y0 + neck) / 2;
  pen.strokeStyle = pen.fillStyle = colours.ink;
  pen.globalAlpha = hasLabel ? 0.7 : 0.45;
  pen.lineWidth = thickness;
  pen.beginPath();
  pen.moveTo(x0, y0);
  pen.bezierCurveTo(x0, middle, x1, middle, x1, neck);
  pen.stroke();
  pen.beginPath();
  pen.moveTo(x1, y1);
  pen.lineTo(x1 - head * 0.75, neck);
  pen.lineTo(x1 + head * 0.75, neck);
  pen.fill();
  pen.globalAlpha = 1;
  const words = () => `${size(pull.bytes)} from ${from.member.name} to ${to.member.name}`;
  hits.push({box: [x0 - head / 2, Math.min(y0, y1), x1 - x0 + head, Math.abs(y1 - y0)], words});
  if (!hasLabel || pull.bytes < 1e6) return;
  pen.textAlign = 'right';
  pen.strokeStyle = colours.card;
  pen.lineWidth = 4;
  const place = [size(pull.bytes), x1 - head - 2, down > 0 ? to.y : to.y + to.height];
  pen.strokeText(...place);
  pen.fillText(...place);
}

function drawAxis(x, left, right, time) {
  pen.fillStyle = colours.card;
  pen.fillRect(0, top, width, axis);
  pen.fillStyle = colours.faint;
  pen.font = `11px ${colours.font}`;
  pen.textAlign = 'right';
  const step = [5, 10, 15, 30, 60, 120, 300].find(seconds => seconds * 1e3 / span * (right - left) > 70) ?? 600;
  for (let ago = 0; ago * 1e3 <= span; ago += step) {
    const place = Math.round(x(time - ago * 1e3));
    pen.fillRect(place, top + axis - 6, 1, 6);
    pen.fillText(ago ? `−${step % 60 ? `${ago} s` : `${ago / 60} min`}` : 'now', place + 8, top + 11);
  }
}

const under = ({offsetX: x, offsetY: y}) => hits.findLast(
  ({box}) => x >= box[0] && x <= box[0] + box[2] && y + top >= box[1] - 1 && y + top <= box[1] + box[3] + 1);
const hint = document.getElementById('lanes-hint');
hint.textContent = usualHint;
canvas.addEventListener('pointermove', event => {
  const hit = under(event);
  hint.textContent = hit?.words() ?? usualHint;
  canvas.style.cursor = hit?.link ? 'pointer' : '';
});
canvas.addEventListener('click', event => { if (under(event)?.link) location.hash = under(event).link; });
