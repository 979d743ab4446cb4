// Numbers, sizes and times as text.

/** @param {Int64 | string} value */
export const number = (value) => Number(value).toLocaleString("en-US");

/** @param {number} value */
export const short = (value) => value.toLocaleString("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * @param {Int64 | string} value
 * @param {string} noun
 */
export const count = (value, noun) => `${number(value)} ${noun}${Number(value) === 1 ? "" : "s"}`;

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  const scaled = value / 1024 ** power;
  return `${scaled.toFixed(power > 0 && scaled < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  if (ms < 1000) return `${Number(ms.toPrecision(ms < 10 ? 2 : 3))} ms`;
  if (ms < 90e3) return `${Number((ms / 1000).toFixed(ms < 10e3 ? 1 : 0))} s`;
  if (ms < 90 * 60e3) return `${Math.round(ms / 60e3)} min`;
  if (ms < 48 * 3600e3) return `${Math.round(ms / 3600e3)} h`;
  return `${Math.round(ms / 86400e3)} days`;
}

/**
 * The local time as `2027-01-05T10:31:07.250`.
 * @param {number} ms
 */
export const localIso = (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60e3).toISOString().slice(0, -1);

/** @param {number} ms */
export const dateTime = (ms) => localIso(ms).slice(0, 19).replace("T", " ");

/** @param {number} ms */
export const exactTime = (ms) => localIso(ms).replace("T", " ");

/** @param {number} ms */
export const clockTime = (ms) => localIso(ms).slice(11, 19);

/** The server's timestamps are milliseconds, followed by a counter of this many bits. */
const COUNTER_BITS = 18n;

/** @param {Int64} timestamp */
export const msOf = (timestamp) => Number(BigInt(timestamp) >> COUNTER_BITS);

/**
 * The last timestamp of a millisecond.
 * @param {number} ms
 */
export const timestampOf = (ms) => (BigInt(ms + 1) << COUNTER_BITS) - 1n;
