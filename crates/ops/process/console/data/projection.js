// Places vectors on a plane. The work is done in generators, so that the page can draw between their steps.

/** @typedef {[x: number, y: number]} Point */

const NEIGHBOURS = 12;
const POWER_ITERATIONS = 20;
const EPOCHS = 200;
/** Random points that push a point away, for each neighbour that pulls it. */
const REPULSIONS = 4;
/** Stronger than in UMAP, so that the points of a cluster can be told apart. */
const REPULSION = 12;

/** Numbers in [0, 1) that are the same each time, so that a map looks the same each time. */
export function seededRandom() {
  let state = 1;
  return () => {
    state = (state * 48271) % 2147483647;
    return state / 2147483647;
  };
}

/** @type {(a: Float32Array, b: Float32Array) => number} */
function dot(a, b) {
  let sum = 0;
  for (let i = 0; i < a.length; i++) sum += a[i] * b[i];
  return sum;
}

/** @type {(to: Float32Array, factor: number, vector: Float32Array) => void} */
function addScaled(to, factor, vector) {
  for (let i = 0; i < to.length; i++) to[i] += factor * vector[i];
}

/** @param {Float32Array} vector */
export function normalized(vector) {
  const length = Math.sqrt(dot(vector, vector)) || 1;
  return vector.map((value) => value / length);
}

/**
 * Sets `points` to the first two principal components, found by power iteration.
 * @param {Float32Array[]} vectors
 * @param {Point[]} points
 */
export function* principalComponents(vectors, points) {
  const random = seededRandom();
  const mean = new Float32Array(vectors[0].length);
  for (const vector of vectors) addScaled(mean, 1 / vectors.length, vector);
  const residuals = vectors.map((vector) => vector.map((value, i) => value - mean[i]));
  for (const component of [0, 1]) {
    let axis = mean.map(() => random() - 0.5);
    for (let round = 0; round < POWER_ITERATIONS; round++) {
      const next = new Float32Array(mean.length);
      for (const residual of residuals) addScaled(next, dot(residual, axis), residual);
      axis = normalized(next);
      yield;
    }
    residuals.forEach((residual, at) => {
      points[at][component] = dot(residual, axis);
      addScaled(residual, -points[at][component], axis);
    });
  }
}

/**
 * A function from the position of a vector to those of its nearest neighbours.
 * @param {Float32Array[]} vectors
 */
export function nearestOf(vectors) {
  const squares = vectors.map((vector) => dot(vector, vector));
  return (/** @type {number} */ at) => {
    const distances = vectors.map((other, i) => squares[i] - 2 * dot(vectors[at], other));
    const others = [...distances.keys()].filter((i) => i !== at);
    return others.sort((a, b) => distances[a] - distances[b]).slice(0, NEIGHBOURS);
  };
}

/**
 * Moves `points` so that nearest neighbours end up together, with the forces of UMAP (McInnes et al.,
 * arXiv:1802.03426) for a = b = 1 and edges of equal weight.
 * @param {Float32Array[]} vectors
 * @param {Point[]} points
 */
export function* neighbourLayout(vectors, points) {
  yield* principalComponents(vectors, points);
  const extent = Math.max(...points.flat().map(Math.abs)) || 1;
  for (const point of points) for (const axis of [0, 1]) point[axis] *= 10 / extent;
  const nearest = nearestOf(vectors);
  /** @type {[Point, Point][]} */
  const edges = [];
  for (const at of vectors.keys()) {
    for (const other of nearest(at)) edges.push([points[at], points[other]]);
    yield;
  }
  const random = seededRandom();
  const clip = (/** @type {number} */ step) => Math.max(-4, Math.min(4, step));
  for (let epoch = 0; epoch < EPOCHS; epoch++) {
    const rate = 0.5 * (1 - epoch / EPOCHS);
    /** @type {(point: Point, other: Point, isPulled: boolean) => void} */
    const move = (point, other, isPulled) => {
      const dx = point[0] - other[0];
      const dy = point[1] - other[1];
      const square = dx * dx + dy * dy;
      const force = isPulled ? -2 / (1 + square) : REPULSION / ((0.001 + square) * (1 + square));
      point[0] += rate * clip(force * dx);
      point[1] += rate * clip(force * dy);
    };
    for (const [point, neighbour] of edges) {
      move(point, neighbour, true);
      move(neighbour, point, true);
      for (let i = 0; i < REPULSIONS; i++) move(point, points[Math.floor(random() * points.length)], false);
    }
    yield;
  }
}
