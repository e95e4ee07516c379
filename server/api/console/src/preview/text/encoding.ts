// Finds the character encoding of a text. A guess is always reported.

import { hex } from "../bytes";

/** By its byte order mark, or by the zero bytes of its first three characters. */
function unicodeForm(bytes: Uint8Array) {
  const first = hex(bytes.subarray(0, 6));
  if (/^(fffe|([2-7].00|0[9ad]00){3})/.test(first)) return "utf-16le";
  if (/^(feff|(00[2-7].|000[9ad]){3})/.test(first)) return "utf-16be";
  return first.startsWith("efbbbf") ? "utf-8" : undefined;
}

/** Some exports pad fields with NUL, so it is tolerated below the header of a valid text. */
const isBinary = (text: string, isGuessed: boolean) =>
  (isGuessed ? text : text.split("\n", 1)[0]).includes("\0");

/** Returns nothing for binary data. A character that the range has cut in two is dropped. */
export function decode(bytes: Uint8Array, isTruncated: boolean, contentType: string) {
  const read = (encoding: string, fatal = false) =>
    new TextDecoder(encoding, { fatal }).decode(bytes, { stream: isTruncated });
  const result = (text: string, ...notes: string[]) =>
    isBinary(text, notes.length > 0) ? undefined : { text, notes };

  const form = unicodeForm(bytes);
  const declared = /charset="?([\w-]+)/i.exec(contentType)?.[1] ?? "utf-8";
  // UTF-8 goes first: other text is hardly ever valid UTF-8, and clients often declare a default.
  for (const encoding of form ? [form] : ["utf-8", declared]) {
    try {
      return result(read(encoding, true));
    } catch {
      // The encoding is unknown, or the text is not valid in it.
    }
  }
  const lossy = read(form ?? "utf-8");
  const count = (characters: RegExp) => lossy.match(characters)?.length ?? 0;
  if (form || count(/[\x80-\ufffc]/g) >= count(/\ufffd/g)) {
    const name = (form ?? "utf-8").toUpperCase();
    return result(lossy, `Bytes that are not valid ${name} are shown as \ufffd.`);
  }
  return result(
    read("windows-1252"),
    "This text is not UTF-8 and is shown as Windows-1252. " +
      "If it has another encoding, add a charset to the object's content type.",
  );
}
