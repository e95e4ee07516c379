// The name and the formatter of each primitive type, by LogicalTypes.md of the Parquet format.

import { type DataType, Type as ArrowType } from "@uwdata/flechette";
import type { SchemaElement } from "hyparquet";
import { parseFloat16 } from "hyparquet/src/convert.js";
import { signedBigEndian, unsigned, viewOf } from "../bytes";
import { wellKnownText } from "./geometry";
import type { Physical } from "./pages";
import * as scalars from "./scalars";
import type { Value } from "./value";

type LogicalType = NonNullable<SchemaElement["logical_type"]>;

interface Primitive {
  type: string;
  format(value: Physical): Value;
}

const UNITS = { MILLIS: ["ms", 3], MICROS: ["us", 6], NANOS: ["ns", 9] } as const;
const ARROW_UNITS = ["s", "ms", "us", "ns"];
const JULIAN_DAY_OF_1970 = 2_440_588;

const literal = <T extends Physical>(type: string, format: (value: T) => string): Primitive => ({
  type,
  format: (value: T) => ({ text: format(value) }),
});

const notShown = (type: string): Primitive => ({
  type,
  format: () => ({ text: "", mark: `${type} not shown` }),
});

/** The logical type that replaced a converted type. */
function fromConverted({ converted_type: name, precision = 0, scale = 0 }: SchemaElement) {
  if (!name) return undefined;
  const [type, detail] = name.split("_");
  if (type === "UTF8") return { type: "STRING" };
  if (type.endsWith("INT"))
    return { type: "INTEGER", bitWidth: Number(detail), isSigned: type === "INT" };
  if (type.startsWith("TIME")) return { type, unit: detail, isAdjustedToUTC: true };
  return { type, precision, scale };
}

function int96(bytes: Uint8Array): string {
  const view = viewOf(bytes);
  const days = BigInt(view.getInt32(8, true) - JULIAN_DAY_OF_1970);
  const nanoseconds = days * 86_400_000_000_000n + view.getBigInt64(0, true);
  // Spark's 64-bit microseconds wrap around when it adds the Julian offset to the latest dates.
  const microseconds = BigInt.asIntN(64, nanoseconds / 1000n);
  return scalars.timestamp(microseconds * 1000n + (nanoseconds % 1000n), 9, false);
}

function interval(bytes: Uint8Array): string {
  const [months, days, milliseconds] = [0, 4, 8].map((at) => unsigned(bytes, at, 4));
  return `${months} mo ${days} d ${scalars.decimal(BigInt(milliseconds), 3)} s`;
}

function json(bytes: Uint8Array): Value {
  const text = scalars.string(bytes);
  return typeof text === "string" ? { text } : text;
}

function physical({ type, type_length }: SchemaElement): Primitive {
  switch (type) {
    case "BOOLEAN":
    case "INT32":
    case "INT64":
      return literal(type.toLowerCase(), String);
    case "INT96":
      return literal("timestamp(int96)", int96);
    case "FLOAT":
      return literal("float", scalars.float);
    case "DOUBLE":
      return literal("double", scalars.double);
    case "BYTE_ARRAY":
      return literal("binary", scalars.binary);
    case "FIXED_LEN_BYTE_ARRAY":
      return literal(`binary(${type_length})`, scalars.binary);
    default:
      return notShown("unknown type");
  }
}

/** Whether the format defines this annotation for the physical type. */
function applies({ type: logical }: LogicalType, { type, type_length }: SchemaElement): boolean {
  const isInteger = type === "INT32" || type === "INT64";
  const isBytes = type === "BYTE_ARRAY" || type === "FIXED_LEN_BYTE_ARRAY";
  const lengths: Record<string, number> = { UUID: 16, FLOAT16: 2, INTERVAL: 12 };
  if (logical in lengths) return isBytes && type_length === lengths[logical];
  if (["INTEGER", "DATE", "TIME", "TIMESTAMP"].includes(logical)) return isInteger;
  return logical === "NULL" || isBytes || (logical === "DECIMAL" && isInteger);
}

/** `arrow` adds what Parquet cannot express: a duration's unit and a timestamp's zone. */
export function primitiveOf(element: SchemaElement, arrow?: DataType): Primitive {
  if (arrow?.typeId === ArrowType.Duration && element.type === "INT64") {
    const unit = ARROW_UNITS[arrow.unit];
    return literal(`duration(${unit})`, (ticks) => `${ticks} ${unit}`);
  }
  const logical = element.logical_type ?? (fromConverted(element) as LogicalType | undefined);
  if (!logical) return physical(element);
  if (!applies(logical, element)) return notShown("unknown type");
  switch (logical.type) {
    case "STRING":
    case "ENUM":
      return { type: logical.type.toLowerCase(), format: scalars.string };
    case "INTEGER": {
      if (logical.isSigned) return literal(`int${logical.bitWidth}`, String);
      const bits = element.type === "INT32" ? 32 : 64;
      return literal(`uint${logical.bitWidth}`, (value: number | bigint) =>
        String(BigInt.asUintN(bits, BigInt(value))),
      );
    }
    case "DECIMAL":
      return literal(`decimal(${logical.precision}, ${logical.scale})`, (value) =>
        scalars.decimal(
          value instanceof Uint8Array ? signedBigEndian(value) : BigInt(value),
          logical.scale,
        ),
      );
    case "FLOAT16":
      return literal("float16", (bytes: Uint8Array) => scalars.double(parseFloat16(bytes)!));
    case "DATE":
      return literal("date", scalars.date);
    case "TIME":
    case "TIMESTAMP": {
      const name = logical.type === "TIME" ? "time" : "timestamp";
      const [unit, digits] = UNITS[logical.unit];
      const isUtc = logical.isAdjustedToUTC;
      const zone = (arrow?.typeId === ArrowType.Timestamp && arrow.timezone) || "UTC";
      const detail = isUtc ? `, ${zone === "UTC" ? zone : `${zone} shown in UTC`}` : "";
      return literal(`${name}(${unit}${detail})`, (ticks: number | bigint) =>
        scalars[name](BigInt(ticks), digits, isUtc),
      );
    }
    case "INTERVAL":
      return literal("interval", interval);
    case "UUID":
      return literal("uuid", scalars.uuid);
    case "JSON":
      return { type: "json", format: json };
    case "GEOMETRY":
    case "GEOGRAPHY":
      return literal(logical.type.toLowerCase(), wellKnownText);
    case "NULL":
      return { type: "null", format: () => null };
    default:
      return notShown(logical.type?.toLowerCase() ?? "unknown type");
  }
}
