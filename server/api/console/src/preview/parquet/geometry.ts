// Converts a geometry from ISO well-known binary to well-known text, with its Z and M coordinates.

import { type FileMetaData, parquetSchema } from "hyparquet";
import { viewOf } from "../bytes";
import { double } from "./scalars";
import { enclosed, joinForCell, lazily } from "./value";

const SHAPES = [
  "POINT",
  "LINESTRING",
  "POLYGON",
  "MULTIPOINT",
  "MULTILINESTRING",
  "MULTIPOLYGON",
  "GEOMETRYCOLLECTION",
];
const EXTRA_AXES = ["", "Z", "M", "ZM"];

export function wellKnownText(bytes: Uint8Array): string {
  const view = viewOf(bytes);
  let offset = 0;
  const advance = (length: number) => (offset += length) - length;

  function* geometry(isNamed: boolean): Generator<string> {
    const isLittleEndian = view.getUint8(advance(1)) === 1;
    const integer = () => view.getUint32(advance(4), isLittleEndian);
    const code = integer();
    const [shape, axes] = [SHAPES[(code % 1000) - 1], EXTRA_AXES[Math.floor(code / 1000)]];
    if (!shape || axes === undefined) throw new Error("the geometry type is not supported");
    const coordinate = () => double(view.getFloat64(advance(8), isLittleEndian));
    const point = () => Array.from({ length: 2 + axes.length }, coordinate).join(" ");
    const list = (item: () => Iterable<string>) => {
      const length = integer();
      return length === 0 ? ["EMPTY"] : enclosed("()", lazily(length, item), (parts) => parts);
    };
    const line = () => list(() => [point()]);

    if (isNamed) yield axes ? `${shape} ${axes} ` : `${shape} `;
    if (shape === "POINT") yield `(${point()})`.replace(/^\((NaN ?)+\)$/, "EMPTY");
    else if (shape === "LINESTRING") yield* line();
    else if (shape === "POLYGON") yield* list(line);
    else yield* list(() => geometry(shape === "GEOMETRYCOLLECTION"));
  }
  return joinForCell(geometry(true));
}

/** GeoParquet 1 has no logical type, and lists its geometry columns in a property of the file. */
export function annotateGeometries(metadata: FileMetaData, property = "{}") {
  try {
    const { columns = {} } = JSON.parse(property);
    for (const { element } of parquetSchema(metadata).children) {
      if (columns[element.name]?.encoding === "WKB") element.logical_type ??= { type: "GEOMETRY" };
    }
  } catch {
    // Without a valid property, the columns are shown as binary.
  }
}
