// Encodes and decodes protobuf messages by the server's descriptors, for the calls that REST lacks.

/**
 * @typedef {{name: string, number: number, type: number, label?: number, type_name?: string, oneof_index?: number}} Member
 * @typedef {Map<string, Member[]>} Messages
 */

// As in descriptor.proto.
const [INT64, UINT64, INT32, FIXED64, BOOL, STRING, MESSAGE, UINT32, ENUM] = [3, 4, 5, 6, 8, 9, 11, 13, 14];
const REPEATED = 3;
const VARINTS = [INT64, UINT64, INT32, BOOL, UINT32, ENUM];
// Wire types.
const [VARINT, BITS64, DELIMITED, BITS32] = [0, 1, 2, 5];

/** @type {(name: string, number: number, type?: number) => Member} */
const one = (name, number, type = STRING) => ({ name, number, type });
/** @type {(name: string, number: number, type_name: string) => Member} */
const many = (name, number, type_name) => ({ name, number, type: MESSAGE, label: REPEATED, type_name });

/**
 * The part of descriptor.proto that is needed to read the other descriptors.
 * @type {Messages}
 */
const DESCRIPTOR = new Map(
  Object.entries({
    Set: [many("files", 1, "File")],
    File: [one("package", 2), many("messages", 4, "Message"), many("services", 6, "Service")],
    Message: [one("name", 1), many("members", 2, "Member"), many("messages", 3, "Message")],
    Member: [
      one("name", 1),
      one("number", 3, INT32),
      one("label", 4, ENUM),
      one("type", 5, ENUM),
      one("type_name", 6),
      { ...one("oneof_index", 9, INT32), oneof_index: 0 },
    ],
    Service: [one("name", 1), many("methods", 2, "Method")],
    Method: [one("name", 1), one("input", 2), one("output", 3)],
  }),
);

/**
 * Reads a `FileDescriptorSet`. Methods are named `package.Service/Method`.
 * @param {Uint8Array} bytes
 */
export function readDescriptors(bytes) {
  /** @type {Messages} */
  const messages = new Map();
  /** @type {Map<string, {input: string, output: string}>} */
  const methods = new Map();
  /** @type {(scope: string, parent: Json) => void} */
  const addMessages = (scope, parent) => {
    for (const message of parent.messages) {
      messages.set(`${scope}.${message.name}`, message.members);
      addMessages(`${scope}.${message.name}`, message);
    }
  };
  for (const file of decode(DESCRIPTOR, "Set", bytes).files) {
    addMessages(`.${file.package}`, file);
    for (const service of file.services) {
      for (const method of service.methods) methods.set(`${file.package}.${service.name}/${method.name}`, method);
    }
  }
  return { messages, methods };
}

class Reader {
  at = 0;

  /** @param {Uint8Array} bytes */
  constructor(bytes) {
    this.bytes = bytes;
  }

  hasMore() {
    return this.at < this.bytes.length;
  }

  /** @param {number} length */
  take(length) {
    this.at += length;
    if (this.at > this.bytes.length) throw new Error("the server's answer is cut off");
    return this.bytes.subarray(this.at - length, this.at);
  }

  varint() {
    let value = 0n;
    for (let shift = 0n; ; shift += 7n) {
      const [byte] = this.take(1);
      value |= BigInt(byte & 127) << shift;
      if (byte < 128) return value;
    }
  }

  /** @param {number} wireType */
  value(wireType) {
    if (wireType === VARINT) return this.varint();
    if (wireType === DELIMITED) return this.take(Number(this.varint()));
    return this.take(wireType === BITS32 ? 4 : 8).reduceRight((sum, byte) => (sum << 8n) | BigInt(byte), 0n);
  }
}

/**
 * @param {number} type
 * @param {bigint} bits
 */
function integer(type, bits) {
  if (type === BOOL) return bits !== 0n;
  const value = [INT64, INT32, ENUM].includes(type) ? BigInt.asIntN(64, bits) : bits;
  return Number.isSafeInteger(Number(value)) ? Number(value) : value;
}

/**
 * Absent fields get their defaults, except for messages and optional ones.
 * @param {Messages} messages
 * @param {string} name
 * @param {Uint8Array} bytes
 * @returns {Json}
 */
export function decode(messages, name, bytes) {
  const members = messages.get(name) ?? [];
  /** @type {Row} */
  const message = {};
  for (const { name, type, label, oneof_index } of members) {
    if (label === REPEATED) message[name] = [];
    else if (type !== MESSAGE && oneof_index === undefined) message[name] = type === STRING ? "" : integer(type, 0n);
  }
  for (const reader = new Reader(bytes); reader.hasMore(); ) {
    const tag = Number(reader.varint());
    const raw = reader.value(tag & 7);
    const member = members.find(({ number }) => number === tag >> 3);
    if (!member) continue;
    const put = (/** @type {unknown} */ value) => {
      if (member.label === REPEATED) message[member.name].push(value);
      else message[member.name] = value;
    };
    if (typeof raw === "bigint") put(integer(member.type, raw));
    else if (member.type === MESSAGE) put(decode(messages, member.type_name ?? "", raw));
    else if (member.type === STRING) put(new TextDecoder().decode(raw));
    else if (!VARINTS.includes(member.type)) put(raw);
    else for (const packed = new Reader(raw); packed.hasMore(); ) put(integer(member.type, packed.varint()));
  }
  return message;
}

/**
 * @param {bigint} value
 * @returns {number[]}
 */
function varint(value) {
  return value < 128n ? [Number(value)] : [Number(value & 127n) | 128, ...varint(value >> 7n)];
}

/**
 * @param {Messages} messages
 * @param {string} name
 * @param {Row} message
 * @returns {number[]}
 */
export function encode(messages, name, message) {
  return Object.entries(message).flatMap(([key, values]) => {
    const member = messages.get(name)?.find((member) => member.name === key);
    if (!member) throw new Error(`${name} has no field ${key}: reload the page`);
    const tag = (/** @type {number} */ wireType) => varint(BigInt((member.number << 3) | wireType));
    return [values ?? []].flat().flatMap((value) => {
      if (member.type === MESSAGE || member.type === STRING) {
        const bytes =
          member.type === STRING ? new TextEncoder().encode(value) : encode(messages, member.type_name ?? "", value);
        return [...tag(DELIMITED), ...varint(BigInt(bytes.length)), ...bytes];
      }
      const bits = BigInt.asUintN(64, BigInt(value));
      if (VARINTS.includes(member.type)) return [...tag(VARINT), ...varint(bits)];
      if (member.type !== FIXED64) throw new Error(`the console can't encode ${name}.${key}`);
      return [...tag(BITS64), ...Array.from({ length: 8 }, (_, at) => Number((bits >> BigInt(8 * at)) & 255n))];
    });
  });
}
