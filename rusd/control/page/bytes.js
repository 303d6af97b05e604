// Keys and ranges.  A key has one character for each byte, and a range is [key, end], as in etcd.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const utf8 = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
const escaped = (bytes) => bytes.replace(/./gs, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
const escapedUnit = (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
const escapedInJson = (character) => JSON.stringify(character).slice(1, -1).replace(/[^ -~]/g, escapedUnit);

const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/gu;
const STRAY_SPACES = /^ +| {2,}| $/g;
// Persian spells many words with U+200C.  It is visible between two letters that would otherwise be joined.
const VISIBLE_NON_JOINER =
  /^[\u0626\u0628\u062a-\u062e\u0633-\u063a\u0641-\u0647\u064a\u067e\u0686\u06a9\u06af\u06cc]\u200c[\u0622-\u064a\u067e\u0686\u0698\u06a9\u06af\u06cc]/;

/** Return a key as text, with the escapes that the rows have (see messages.py).  A longer key than `limit` is cut. */
export function showKey(key, limit = Infinity) {
  if (key.length > limit) return `${showKey(key.slice(0, limit).replace(/[\xc2-\xf4][\x80-\xbf]{0,3}$/, ""))}…`;
  key = key.replaceAll("\\", "\\\\").replace(STRAY_SPACES, escaped).replace(/[\t\n\r]/g, escapedInJson);
  try {
    const text = decoder.decode(Uint8Array.from(key, (byte) => byte.charCodeAt(0)));
    const isVisible = (at) => VISIBLE_NON_JOINER.test(text.slice(at - 1, at + 2));
    return text.replace(INVISIBLE, (character, at) => (isVisible(at) ? character : escapedInJson(character)));
  } catch {
    return key.replace(/[^ -~]/g, escaped);
  }
}

/** The inverse of showKey.  A backslash that begins no escape stands for itself. */
export const parseKey = (text) =>
  text.replace(/\\x([0-9a-fA-F]{2})|\\(')|((?:\\u[0-9a-fA-F]{4}|\\[bfnrt"\\])+)|[^\\]+/g, (plain, hex, quote, json) =>
    hex ? String.fromCharCode(parseInt(hex, 16)) : utf8(quote ?? (json ? JSON.parse(`"${json}"`) : plain)),
  );

/** Return the keys that typed text may mean, because a row may put a key in quotes, and adds * to a prefix. */
export const readingsOf = (text) =>
  [text, text.replace(/\*$/, "").replace(/^b?(["'])(.*)\1$/, "$2")].filter(Boolean).map(parseKey);

export const folderOf = (key) => key.slice(0, key.lastIndexOf("/") + 1);

/** Return a lease's id, which the page has in hex, in decimal. */
export const inDecimal = (id) => String(id.startsWith("-") ? -BigInt(`0x${id.slice(1)}`) : BigInt(`0x${id}`));

export const contains = ([start, end], key) => (end ? start <= key && (end === "\0" || key < end) : key === start);

/** Return the prefix that a range selects, or null. */
export function prefixOf([key, end]) {
  if (end === "\0" && key <= "\0") return "";
  return end === key.slice(0, -1) + String.fromCharCode(key.charCodeAt(key.length - 1) + 1) ? key : null;
}

export function showRange(range) {
  const [key, end] = range;
  if (!end) return showKey(key);
  return prefixOf(range) === null ? `${showKey(key)}..${end === "\0" ? "" : showKey(end)}` : `${showKey(prefixOf(range))}*`;
}

/** Return the arguments of a command that select a range.  Any range that overlaps them matches. */
export const selecting = (range) => (prefixOf(range) === null ? { key: range[0] || "\0" } : { prefix: prefixOf(range) });

/** Return a command's arguments in the form that the control API takes for any bytes. */
export function inBase64(given) {
  const body = { ...given };
  for (const name of ["key", "prefix"]) if (name in body) Object.assign(body, { [name]: btoa(body[name]), base64: true });
  return body;
}
