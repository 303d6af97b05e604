// The positions of the members, and the paths of the messages between them.  All lengths are in CSS pixels.

const GAP = 13; // between a member's circle and a message that leaves it or arrives
const MIN_RADIUS = 22; // a smaller circle has no room for a name and a term
const MIN_ROOM = 18; // between two circles, for the rings of their timeouts
const LABEL_ROOM = 36;

/**
 * Place members on an ellipse, the first at the top, so that they fill the space.  Returns `{ radius, at, centre }`, with
 * `at` as a Map from id to `{ x, y }`.  If they are crowded, there isn't room for all labels.
 */
export function arrange(ids, width, height) {
  for (let radius = Math.max(26, Math.min(40, width * 0.084, height * 0.105)); ; radius -= 1) {
    const { at, centre } = ring(ids, width, height, radius);
    const points = [...at.values()];
    const distances = points.flatMap((one, place) => points.slice(0, place).map(({ x, y }) => Math.hypot(one.x - x, one.y - y)));
    const room = Math.min(...distances) - 2 * radius; // between the closest two circles
    if (room >= MIN_ROOM || radius <= MIN_RADIUS) return { radius, at, centre, width, height, isCrowded: room < LABEL_ROOM };
  }
}

function ring(ids, width, height, radius) {
  const [above, below] = [radius + 20, radius + 32]; // room for the crown, and for the role
  const angles = ids.map((_, place) => -Math.PI / 2 + (2 * Math.PI * place) / ids.length);
  const lowest = Math.max(0, ...angles.map(Math.sin));
  const widest = Math.max(0.5, ...angles.map(Math.cos));
  const up = ids.length === 1 ? 0 : Math.max(0, height - above - below) / (1 + lowest);
  const across = Math.min(width / 2 - radius - 14, Math.max(230, 38 * ids.length, height * 0.72)) / widest;
  const centre = { x: width / 2, y: ids.length === 1 ? height / 2 : above + up };
  const at = new Map(ids.map((id, place) => [
    id, { x: centre.x + across * Math.cos(angles[place]), y: centre.y + up * Math.sin(angles[place]) },
  ]));
  return { at, centre };
}

/**
 * The path of messages from one member to another, a slight curve.  Each direction has its own path, so that
 * messages don't hide each other when they pass.
 */
export function route({ at, radius }, from, to) {
  const start = at.get(from);
  const end = at.get(to);
  if (!start || !end) return undefined;
  const [dx, dy] = [end.x - start.x, end.y - start.y];
  const length = Math.hypot(dx, dy) || 1;
  const bend = 0.07;
  const middle = { x: (start.x + end.x) / 2 - dy * bend, y: (start.y + end.y) / 2 + dx * bend };
  const margin = (radius + GAP) / length;
  return { start, middle, end, first: margin, last: 1 - margin };
}

/** The point that is `part` (0 to 1) of the way along a route. */
export function pointOn({ start, middle, end, first, last }, part) {
  const t = first + (last - first) * part;
  const along = (axis) =>
    (1 - t) * (1 - t) * start[axis] + 2 * t * (1 - t) * middle[axis] + t * t * end[axis];
  return { x: along("x"), y: along("y") };
}
