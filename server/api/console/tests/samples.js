// Files that tests upload.

/** Of empty files. */
export function tarball(names) {
  const blocks = Buffer.alloc(512 * (names.length + 2));
  names.forEach((name, at) => {
    const header = blocks.subarray(512 * at, 512 * (at + 1));
    header.write(name);
    header.write(
      ["0000644", "0000000", "0000000", "00000000000", "00000000000", "        0"].join("\0"),
      100,
    );
    header.write("ustar\x0000", 257);
    header.write(
      `${header
        .reduce((sum, byte) => sum + byte)
        .toString(8)
        .padStart(6, "0")}\0`,
      148,
    );
  });
  return blocks;
}

/** Each page takes so many bytes, says its number, and has a black scan in its lower half. */
export function pdf(pages, pageBytes) {
  const numbers = Array.from({ length: pages }, (_, at) => at + 1);
  const stream = (text, entries = "") =>
    `<<${entries}/Length ${text.length}>>stream\n${text}\nendstream`;
  const objects = [
    "<</Type/Catalog/Pages 2 0 R>>",
    `<</Type/Pages/Count ${pages}/Kids[${numbers.map((page) => `${3 + page} 0 R`).join(" ")}]/MediaBox[0 0 400 300]` +
      "/Resources<</Font<</F<</Type/Font/Subtype/Type1/BaseFont/Helvetica>>>>/XObject<</Scan 3 0 R>>>>>>",
    stream(
      "\xff\x00\x10\x01",
      "/Subtype/Image/Width 8/Height 8/ColorSpace/DeviceGray/BitsPerComponent 1" +
        "/Filter/CCITTFaxDecode/DecodeParms<</K -1/Columns 8/Rows 8/BlackIs1 true>>",
    ),
    ...numbers.map((page) => `<</Type/Page/Parent 2 0 R/Contents ${3 + pages + page} 0 R>>`),
    ...numbers.map((page) =>
      stream(
        `BT /F 24 Tf 40 240 Td (Chapter ${page}) Tj ET 320 0 0 130 40 40 cm /Scan Do`.padEnd(
          pageBytes,
        ),
      ),
    ),
  ];
  let [body, table] = ["%PDF-1.4\n", `xref\n0 ${objects.length + 1}\n0000000000 65535 f \n`];
  objects.forEach((object, at) => {
    table += `${String(body.length).padStart(10, "0")} 00000 n \n`;
    body += `${at + 1} 0 obj\n${object}\nendobj\n`;
  });
  const trailer = `trailer<</Size ${objects.length + 1}/Root 1 0 R>>\nstartxref\n${body.length}\n%%EOF`;
  return Buffer.from(body + table + trailer, "latin1");
}
